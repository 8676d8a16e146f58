package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
)

// A roster is one node's member list in a cluster without gossip, so nodes never see each other advertise
// pubsub.Service. A member's name is its address.
type roster struct {
	fakenode.Base
	name     string
	observer bool

	mu        sync.Mutex
	members   []cluster.Member
	forgotten string
	changed   await.Notifier // notified only by forget
}

func (r *roster) Name() string                   { return r.name }
func (r *roster) BindHost() string               { return r.name }
func (r *roster) IsObserver() bool               { return r.observer }
func (*roster) Instance() uint64                 { return 1 }
func (*roster) Done() <-chan struct{}            { return nil }
func (r *roster) GroupsChanged() <-chan struct{} { return r.changed.Next() }
func (*roster) AllowsMember(_, _, _ string) bool { return true }
func (r *roster) Gossipers() []cluster.Member    { return r.Members() }
func (*roster) Advertise(_, _ string) error      { return nil }
func (*roster) Withdraw(string) error            { return nil }

func (r *roster) Members() []cluster.Member {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.members), func(m cluster.Member) bool { return m.Name == r.forgotten })
}

// Member reports every node as unknown, so an instance that Lookup does not return counts as unlisted.
func (*roster) Member(string) (cluster.Member, bool) { return cluster.Member{}, false }

func (r *roster) Lookup(node, _ string) (codec.Endpoint, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if node == r.forgotten {
		return codec.Endpoint{}, errors.New("no such member")
	}
	return codec.Endpoint{URL: "tcp://" + node + ":7000", Instance: 1}, nil
}

func (*roster) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

func (r *roster) Recipients(service string) map[string]bool {
	all := make(map[string]bool)
	for _, m := range r.Members() {
		if m.Status == cluster.Alive && m.Name != r.name {
			all[m.Name] = service != pubsub.Service
		}
	}
	return all
}

// set changes the status of the named members, effective from since.
func (r *roster) set(names []string, status cluster.Status, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, m := range r.members {
		if slices.Contains(names, m.Name) {
			r.members[i].Status, r.members[i].Since = status, since
		}
	}
}

// forget hides one member from the list, and restores the one that was hidden before.
func (r *roster) forget(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgotten = name
	r.changed.Notify()
}

type rosterNode struct {
	*pubsub.Topics
	list    *roster
	process *simnet.Process
}

// withoutGossip starts n members and an observer with real mailboxes and topics but no gossip.
func (w *world) withoutGossip(n int) (rendezvous, others []rosterNode, observer rosterNode) {
	members := make([]cluster.Member, n)
	for i := range members {
		members[i] = cluster.Member{Name: fmt.Sprintf("127.2.%d.%d", i/250, 1+i%250), Status: cluster.Alive, Instance: 1, Epoch: uint64(i)}
	}
	w.network = simnet.New(1)
	start := func(name string, observer bool) rosterNode {
		list := &roster{name: name, observer: observer, members: slices.Clone(members)}
		cfg := unicast.Config{RepPort: 7000, MaxMessage: w.maxMessage, Logger: slog.New(slog.DiscardHandler)}
		process := w.network.Start(netip.MustParseAddr(name))
		friend.Of(&cfg).Network = process
		mail, err := friend.Of(new(unicast.Messenger)).Listen(fakenode.Of(list), unicast.NewMux(), cfg)
		w.must(err)
		w.Cleanup(func() { _ = mail.Close() })
		topics, err := pubsub.OpenOn(list, mail, pubsub.Config{InterestWait: w.interestWait, Logger: cfg.Logger})
		w.must(err)
		w.Cleanup(func() { _ = topics.Close() })
		return rosterNode{topics, list, process}
	}
	observer = start("127.3.0.1", true)
	names := observer.RendezvousNodes()
	for _, m := range members {
		if slices.Contains(names, m.Name) {
			rendezvous = append(rendezvous, start(m.Name, false))
		} else {
			others = append(others, start(m.Name, false))
		}
	}
	return rendezvous, others, observer
}

// slowDown sets the round-trip time of all links from withoutGossip, and limits their bandwidth unless rate is 0.
func (w *world) slowDown(roundTrip time.Duration, rate int64) {
	w.network.Add(simnet.Fault{Hits: func(from, to netip.Addr) bool { return from != to }, Latency: roundTrip / 2, Rate: rate})
}

// reaches publishes a message and checks how many nodes handle it.
func (w *world) reaches(from *pubsub.Topics, want int) {
	w.Helper()
	r, err := from.Publish(w.Context(), "t", nil, pubsub.Acked)
	if want > 0 || !errors.Is(err, pubsub.ErrNoSubscribers) {
		w.must(err)
	}
	w.equal("handled", len(r.Handled), want)
}

func (w *world) known(at *pubsub.Topics) {
	w.Helper()
	s, err := at.Subscribe("t", ignore)
	w.must(err)
	w.must(s.Known(w.within(w.interestWait + 5*time.Second)))
}

func TestInterestCostsCallsForPairsOnly(t *testing.T) {
	all := size(24, 100, 1000)
	for _, c := range []struct{ publishers, subscribers int }{{all, 2}, {2, all}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			simulate(t, func(w *world) {
				rendezvous, others, _ := w.withoutGossip(all)
				nodes := append(others, rendezvous...)
				for _, n := range nodes[:c.publishers/2] {
					w.reaches(n.Topics, 0)
				}
				for _, n := range nodes[:c.subscribers] {
					w.known(n.Topics)
				}
				for _, n := range nodes[:c.publishers] {
					w.reaches(n.Topics, c.subscribers)
				}
				calls := 0
				for _, n := range nodes {
					calls += int(n.Stats().Fetches + n.Stats().Notified)
				}
				most := 3*c.publishers*c.subscribers + 7*(c.publishers+c.subscribers)
				if w.Logf("%d calls, at most %d", calls, most); calls > most {
					w.Fail()
				}
			})
		})
	}
}

func TestPublishBeforeTheJoinStillChecksTheRendezvousNodes(t *testing.T) {
	simulate(t, func(w *world) {
		rendezvous, others, publisher := w.withoutGossip(24)
		var names []string
		for _, m := range publisher.list.Members() {
			names = append(names, m.Name)
		}
		publisher.list.set(names, cluster.Left, time.Time{})
		w.reaches(publisher.Topics, 0)
		for _, n := range rendezvous {
			w.must(n.Close())
		}
		w.known(others[0].Topics)
		publisher.list.set(names, cluster.Alive, time.Now())
		time.Sleep(6 * time.Second) // a roster sends no change notifications
		w.reaches(publisher.Topics, 1)
	})
}

// A message reaches the subscriber whichever side registers first, even if the two disagree about the rendezvous nodes,
// the publisher is an observer, or the rendezvous nodes do not serve topics.
func TestKnownHoldsWhenRendezvousNodesChange(t *testing.T) {
	for _, change := range []string{"none", "observer", "failed", "returned", "without topics", "observer without topics"} {
		for _, publisherFirst := range []bool{true, false} {
			t.Run(fmt.Sprint(change, ", publisher first ", publisherFirst), func(t *testing.T) {
				simulate(t, func(w *world) {
					rendezvous, others, observer := w.withoutGossip(24)
					names := observer.RendezvousNodes()
					observer.list.set(names, cluster.Failed, time.Time{})
					successors := observer.RendezvousNodes()
					observer.list.set(names, cluster.Alive, time.Time{})
					others = slices.DeleteFunc(others, func(n rosterNode) bool { return slices.Contains(successors, n.list.name) })
					publisher, subscriber := others[0], others[1]
					earlier, later := subscriber.list, publisher.list
					if publisherFirst {
						earlier, later = later, earlier
					}
					time.Sleep(11 * time.Second)
					if strings.HasPrefix(change, "observer") {
						publisher = observer
					}
					switch change {
					case "failed":
						later.set(names, cluster.Failed, time.Now())
					case "returned":
						earlier.set(names, cluster.Failed, time.Time{})
						later.set(names, cluster.Alive, time.Now())
					case "without topics", "observer without topics":
						for _, n := range rendezvous {
							w.must(n.Close())
						}
					}
					if publisherFirst {
						w.reaches(publisher.Topics, 0)
					}
					w.known(subscriber.Topics)
					w.reaches(publisher.Topics, 1)
				})
			})
		}
	}
}
