package pubsub

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Gossip tells publishers which members subscribe, but a subscriber cannot know when all publishers have heard.
// Rendezvous nodes close that gap. Publishers and new subscribers call the same few members, and the node that calls
// second learns about the first. A node that cannot rely on the rendezvous nodes calls all members instead.
//
// Leaves are never rendezvous nodes: they may sleep, and older releases, which must choose the same nodes, do not list
// them. A leaf that uses the topic directory needs the rendezvous nodes only while the cluster has older nodes.

const (
	rendezvousPerRank = 3
	quorum            = 2                      // steady rendezvous nodes with topics that must answer
	stragglerTime     = 500 * time.Millisecond // for the other rendezvous nodes, after the quorum
	steadyTime        = 30 * time.Second       // after which all nodes have seen a member come or go
	newcomerTime      = 5 * time.Minute        // for which a rendezvous node names a new subscriber
	maxIntroductions  = 64                     // at once
)

const (
	byAge = iota
	byHash
)

// ranks are the orders whose first members are rendezvous nodes. The oldest members stay while a cluster grows.
// The first by hash are unlikely to restart together, which the oldest do in a rolling upgrade.
var ranks = [...]func(*cluster.Member) uint64{
	byAge:  func(m *cluster.Member) uint64 { return m.Epoch },
	byHash: func(m *cluster.Member) uint64 { return hashOf(m.Name) },
}

func hashOf(name string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(name))) * 0x9e3779b97f4a7c15 }

// rendezvousNodes returns the live rendezvous nodes, and whether each is steady. One that has just appeared or has taken
// another's place is not, since other nodes may not count it as a rendezvous node yet.
//
// A node cannot tell how new the members are that it found at its join, so each rendezvous node also judges itself.
// A new member is steady only as one of the oldest. Otherwise all nodes of a new cluster would call each other.
func (t *Topics) rendezvousNodes() (steady map[instance]bool) {
	type ranked struct {
		*cluster.Member
		key uint64
	}
	members := slices.DeleteFunc(t.deps.gossipers(), func(m cluster.Member) bool { return m.Leaf })
	order := make([]ranked, len(members))
	steady = make(map[instance]bool)
	self := t.self()
	justJoined := !slices.ContainsFunc(members, func(m cluster.Member) bool {
		return m.Name != self.name && m.Status == cluster.Alive && time.Since(m.Since) >= steadyTime
	})
	for by, rank := range ranks {
		for i := range members {
			order[i] = ranked{&members[i], rank(&members[i])}
		}
		slices.SortFunc(order, func(a, b ranked) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.Name, b.Name)) })
		live, departed := 0, 0
		for _, m := range order {
			recent := time.Since(m.Since) < steadyTime
			if m.Status != cluster.Alive {
				if recent {
					// Other nodes may still list it as alive, and count it as a rendezvous node.
					departed++
				}
				continue
			}
			appeared := recent && m.Since.Sub(t.opened) > gossipTime // not with this node's own join
			i := instance{m.Name, m.Instance}
			if i == self && by == byHash {
				appeared = recent || justJoined
			}
			isReplacement := live+departed >= rendezvousPerRank // a node that lists the departed has other rendezvous nodes
			steady[i] = steady[i] || !appeared && !isReplacement
			live++
			if live == rendezvousPerRank {
				break
			}
		}
	}
	return steady
}

// recipients returns the other live nodes that the topic directory does not cover, and whether each offers service.
func (t *Topics) recipients(service string) map[string]bool {
	if t.deps.directory.View().IsFlat {
		return t.node.Recipients(service)
	}
	return t.deps.directory.Recipients(service)
}

// instancesWith returns the recipients that have a mailbox and offer service.
func (t *Topics) instancesWith(service string) (all []instance) {
	for name, offers := range t.recipients(service) {
		if !offers {
			continue
		}
		if ep, err := t.node.Lookup(name, unicast.ServiceRep); err == nil {
			all = append(all, instance{name, ep.Instance})
		}
	}
	return all
}

// introduction is a subscriber's search for the publishers. Its owner holds interest.introducing.
type introduction struct {
	complete bool
	reliable map[instance]bool // the members that have answered; true if with topics and without doubts
}

// tally counts the rendezvous nodes that have answered reliably, and those that have not answered yet.
func (in *introduction) tally(rendezvous []instance) (reliable, open int) {
	for _, i := range rendezvous {
		isReliable, answered := in.reliable[i]
		if isReliable {
			reliable++
		} else if !answered {
			open++
		}
	}
	return reliable, open
}

// introduce learns the publishers, once for each offer of Service. It returns members that must still answer.
func (x *interest) introduce(ctx context.Context) (missing []string) {
	if !x.introducing.acquire(ctx) {
		// ctx has ended while another Known was calling the rendezvous nodes.
		return []string{"the witnesses"}
	}
	defer x.introducing.release()
	in := &x.introduction
	if in.complete {
		return nil
	}
	if in.reliable == nil {
		in.reliable = make(map[instance]bool)
	}
	var rendezvous, steady []instance
	for i, isSteady := range x.rendezvousNodes() {
		if x.presenceOf(i) != alive {
			// It has no mailbox to call.
			continue
		}
		rendezvous = append(rendezvous, i)
		if isSteady {
			steady = append(steady, i)
		}
	}

	// A new node waits for all rendezvous nodes: in a new cluster, a publisher may know only one of them.
	isNew := time.Since(x.opened) < gossipTime+steadyTime
	enough := func() bool {
		reliable, _ := in.tally(steady)
		return reliable >= quorum && !isNew
	}
	missing = x.introduceTo(ctx, rendezvous, enough)
	reliable, open := in.tally(steady)
	switch {
	case enough():
		// A quorum has named the publishers, so silent rendezvous nodes do not matter.
		missing = nil
	case reliable+open < quorum:
		// Publishers may have registered with other rendezvous nodes, so each member is asked itself.
		missing = x.introduceTo(ctx, x.instancesWith(unicast.ServiceRep), func() bool { return false })
		missing = append(missing, x.watchUndeclaredLeaves(ctx)...)
	}
	if missing == nil {
		*in = introduction{complete: len(in.reliable) > 1} // a lone node may join later
	}
	return missing
}

// introduceTo calls the members that have not answered yet, and returns those that fail to.
// Once there are enough answers, the others have stragglerTime beyond their round trips.
func (x *interest) introduceTo(ctx context.Context, members []instance, enough func() bool) (missing []string) {
	reliable := x.introduction.reliable
	members = slices.DeleteFunc(members, func(i instance) bool {
		_, answered := reliable[i]
		return answered
	})
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		mu    sync.Mutex
		calls sync.WaitGroup
		timer *time.Timer
	)
	slots := make(semaphore, maxIntroductions)
	for _, m := range members {
		slots <- struct{}{}
		calls.Go(func() {
			defer slots.release()
			sure, err := x.learnPublishers(ctx, m)
			mu.Lock()
			defer mu.Unlock()
			// A member without topics has answered too, but does not count for the quorum.
			if err != nil && !errors.Is(err, unicast.ErrNoListener) {
				missing = append(missing, m.name)
				return
			}
			reliable[m] = sure
			if timer == nil && enough() {
				timer = time.AfterFunc(stragglerTime+x.longestFirstCall(members), cancel)
			}
		})
	}
	calls.Wait()
	if timer != nil {
		timer.Stop()
	}
	return missing
}

func (x *interest) longestFirstCall(members []instance) (longest time.Duration) {
	for _, m := range members {
		longest = max(longest, x.firstCallTime(m.name))
	}
	return longest
}

// learnPublishers introduces this node to a rendezvous node, and registers the publishers that it names.
func (x *interest) learnPublishers(ctx context.Context, member instance) (isReliable bool, err error) {
	x.count.notified.Add(1)
	c := codec.TopicCall{Op: codec.TopicIntroduce}
	if !x.deps.directory.View().IsFlat {
		c.Number = introducesDeclared
	}
	reply, err := x.call(ctx, member, c)
	if err != nil {
		return false, err
	}
	answer, err := codec.ParseTopicPublishers(reply)
	if err != nil {
		return false, err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range answer.Publishers.Named {
		_, _ = x.watchLocked(instance{p.Name, p.ID}, allChanges) // a refusal is logged, or concerns a false claim
	}
	if answer.Leased > 0 {
		x.addLeaseLocked(0, min(answer.Leased, maxLease)) // an observer has none of this node's revisions
	}
	return !answer.Publishers.Cut && !answer.Publishers.Unsteady, nil
}

// serveIntroduce notes a new subscriber for later publishers, and names the present ones.
func (x *interest) serveIntroduce(ctx context.Context, from instance, isDeclared bool) ([]byte, error) {
	var declared wiring.TopicResult
	if !isDeclared {
		var err error
		if declared, err = x.findAllPublishers(ctx, from); err != nil {
			return nil, err
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.sweepLocked()
	if x.newcomers[from] == nil {
		if err := x.admit(len(x.newcomers), x.newcomerIDs, from); err != nil {
			return nil, err
		}
		x.newcomerIDs.add(from)
	}
	x.newcomers[from] = new(x.newContact(from))
	var publishers []*contact
	for _, w := range x.watchers {
		publishers = append(publishers, &w.contact)
	}
	answer := codec.TopicPublishers{Leased: max(time.Until(x.leasedUntil), declared.Lease), Publishers: x.listContactsLocked(publishers)}
	for _, p := range declared.Publishers {
		answer.Publishers.Named = append(answer.Publishers.Named, codec.TopicInstance(p))
	}
	answer.Publishers.Unsteady = answer.Publishers.Unsteady || len(declared.Missing) > 0
	return answer.Append(nil, x.mail.MaxReserved()), nil
}

// listContactsLocked names the contacts that may be alive. The latest come first: a node that gets a cut list calls
// all members, and may not list those yet. x.mu is held.
func (x *interest) listContactsLocked(contacts []*contact) (t codec.TopicInstances) {
	t.Unsteady = !x.rendezvousNodes()[x.self()]
	slices.SortFunc(contacts, func(a, b *contact) int { return b.seen.Compare(a.seen) })
	for _, c := range contacts {
		if x.locate(c).mayBeAlive() {
			t.Named = append(t.Named, codec.TopicInstance{Name: c.name, ID: c.id})
		}
	}
	return t
}
