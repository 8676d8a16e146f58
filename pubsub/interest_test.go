package pubsub_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestFirstMessageAfterKnownArrives(t *testing.T) {
	simulate(t, func(w *world) {
		nodes := []*parley.Node{w.node("a"), w.node("b"), w.node("c")}
		for i := range size(100, 2000, 10_000) {
			var got recorder
			topic := fmt.Sprint("t.", i)
			s := w.subscribe(nodes[i%3], topic, got.handle)
			publisher := nodes[i/3%3]
			w.publish(publisher, topic, "first")
			w.must(publisher.Topics.Flush(w.Context()))
			w.must(s.Drain(w.Context()))
			w.equal(topic, got.all(), "[first]")
		}
	})
}

func TestKnownIsAheadOfGossip(t *testing.T) {
	for _, publishedBefore := range []bool{false, true} {
		t.Run(fmt.Sprint("published before ", publishedBefore), func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.InterestWait = time.Minute // gossip may not reach a node until the next state exchange
				seed := w.node("seed")
				w.node("seed2")
				publisher := w.node("the-publisher")
				if publishedBefore {
					w.publish(publisher, "t", "early")
				}
				var got recorder
				w.subscribe(w.join(w.config("new"), seed), "t", got.handle)
				w.equal("handled by", w.publish(publisher, "t", "first", pubsub.Acked).Handled, "[new]")
				w.equal("bodies", got.all(), "[first]")
			})
		})
	}
}

func TestObserverPublishes(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		cfg := w.config("cli")
		cfg.Cluster.Observer = true
		observer := w.join(cfg, a)
		w.equal("nodes", w.publish(observer, "t", "").Nodes, 0)
		w.subscribe(a, "t", ignore)
		w.equal("handled by", w.publish(observer, "t", "", pubsub.Acked).Handled, "[a]")
		_, err := observer.Topics.Subscribe("t", ignore)
		w.equal("rejected", errors.Is(err, pubsub.ErrInvalid), true)
	})
}

func TestSilentMemberDelaysPublishOnceAndIsReported(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.publish(b, "t", "")
		w.subscribe(b, "other", ignore)
		w.Converge()
		w.Cut("b")
		began := time.Now()
		for range 3 {
			w.equal("lacking", w.publish(a, "t", "").Lacking, "[b]")
		}
		w.equal("waited", time.Since(began), 2*time.Second) // a has no connection to b, so it allows for high latency
		_, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
		w.equal("incomplete", errors.Is(err, pubsub.ErrIncomplete), true)

		s, err := a.Topics.Subscribe("t", ignore)
		w.must(err)
		if err := s.Known(w.within(time.Second)); !strings.Contains(fmt.Sprint(err), "not confirmed by b") {
			w.Errorf("Known = %v, want an error that names b", err)
		}
		w.must(s.Known(w.within(time.Minute)))
		w.equal("complete once b has failed", w.publish(a, "t", "").Complete(), true)
	})
}

func TestInterestIsGatheredAndWithdrawnWithTheLastSubscriber(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, idle := w.node("a"), w.node("b"), w.node("idle")
		w.publish(a, "t", "")
		var subs []*pubsub.Subscription
		for range 500 {
			s, err := b.Topics.Subscribe("t", ignore)
			w.must(err)
			subs = append(subs, s)
		}
		w.must(subs[499].Known(w.Context()))
		if s := b.Topics.Stats(); s.Patterns != 1 || s.Notified > 2+3 /* rendezvous nodes */ || s.Fetches+idle.Topics.Stats().Fetches > 0 {
			w.Errorf("stats of b = %+v and of idle = %+v, want 1 pattern, at most 5 notifications and no fetches", s, idle.Topics.Stats())
		}
		for _, s := range subs[1:] {
			s.Close()
		}
		settle()
		w.equal("nodes", w.publish(a, "t", "").Nodes, 1)
		subs[0].Close()
		settle()
		w.equal("nodes", w.publish(a, "t", "").Nodes, 0)
		w.equal("closed", errors.Is(subs[0].Known(w.Context()), pubsub.ErrClosed), true)
	})
}

func TestQuotaOfPatterns(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		for i := range pubsub.MaxPatterns {
			_, err := a.Topics.Subscribe(fmt.Sprint("t.", i), ignore)
			w.must(err)
		}
		if _, err := a.Topics.Subscribe("more", ignore); !errors.Is(err, pubsub.ErrQuota) || !strings.Contains(err.Error(), "subscribe to a prefix") {
			w.Errorf("Subscribe = %v, want ErrQuota with advice to use a prefix", err)
		}
		w.subscribe(a, "t.7", ignore)
		w.subscribe(b, "t.*", ignore)
		w.equal("handled by", w.publish(b, "t.4095", "", pubsub.Acked).Handled, "[a b]")
	})
}

func TestTimeUntilKnown(t *testing.T) {
	simulate(t, func(w *world) {
		nodes := w.crowd(size(4, 12, 50))
		for _, n := range nodes {
			w.publish(n, "t", "")
		}
		var times []time.Duration
		for i := range 2 * len(nodes) {
			began := time.Now()
			w.subscribe(nodes[i/2], fmt.Sprint("t.", i), ignore)
			times = append(times, time.Since(began))
		}
		w.p99Below(times, time.Second)
	})
}

func (w *world) p99Below(times []time.Duration, goal time.Duration) {
	slices.Sort(times)
	p99 := times[len(times)*99/100]
	if w.Logf("%d samples: median %v, p99 %v, goal %v", len(times), times[len(times)/2], p99, goal); p99 >= goal {
		w.Fail()
	}
}

// crowd starts n nodes and waits until they all know each other.
func (w *world) crowd(n int) []*parley.Node {
	nodes := []*parley.Node{w.node("n0")}
	for i := 1; i < n; i++ {
		nodes = append(nodes, w.join(w.config(fmt.Sprint("n", i)), nodes[0]))
	}
	ctx := w.within(10 * time.Minute)
	for _, n := range nodes {
		for _, other := range nodes {
			w.must(n.Cluster.WaitForNode(ctx, other.Name(), unicast.ServiceRep))
		}
	}
	return nodes
}

func TestGossipAnnouncesSubscribersThatSkipKnown(t *testing.T) {
	simulate(t, func(w *world) {
		nodes := w.crowd(17)
		rendezvous := nodes[0].Topics.RendezvousNodes()
		nodes = slices.DeleteFunc(nodes, func(n *parley.Node) bool { return slices.Contains(rendezvous, n.Name()) })
		a, b := nodes[0], nodes[1]
		w.reaches(a.Topics, 0)
		w.equal("fetches", a.Topics.Stats().Fetches, 1+len(rendezvous))
		_, err := b.Topics.Subscribe("t", ignore)
		w.must(err)
		w.must(a.Cluster.WaitForNode(w.within(time.Minute), b.Name(), pubsub.Service))
		w.reaches(a.Topics, 1)
	})
}

func TestOfferEndsAfterTheLastSubscription(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		offersAfter := func(d time.Duration) bool {
			time.Sleep(d)
			_, err := a.Cluster.Lookup("a", pubsub.Service)
			return err == nil
		}
		for range 2 {
			s := w.subscribe(a, "t", ignore)
			w.equal("subscribed", offersAfter(70*time.Second), true)
			s.Close()
			w.equal("soon after", offersAfter(20*time.Second), true)
			w.equal("after a minute", offersAfter(40*time.Second), false)
		}
		w.subscribe(a, "t", ignore)
		w.must(a.Topics.Close())
		w.equal("after Close", offersAfter(0), false)
	})
}

// Each sample is a node's first subscription, which calls the rendezvous nodes.
func TestTimeUntilKnownInALargeCluster(t *testing.T) {
	if !*fullSize {
		testwait.LongOnly(t)
	}
	simulate(t, func(w *world) {
		nodes := w.crowd(size(0, 40, 1000))
		publishers, subscribers := nodes[len(nodes)*9/10:], nodes[len(nodes)*8/10:len(nodes)*9/10]
		for _, n := range publishers {
			w.reaches(n.Topics, 0)
		}
		times := make([]time.Duration, len(subscribers))
		var wg sync.WaitGroup
		for i, n := range subscribers {
			wg.Go(func() {
				began := time.Now()
				w.known(n.Topics)
				times[i] = time.Since(began)
			})
		}
		wg.Wait()
		w.p99Below(times, 2*time.Second)
		for _, n := range publishers {
			wg.Go(func() { w.reaches(n.Topics, len(subscribers)) })
		}
		wg.Wait()
		var calls uint64
		for _, n := range nodes {
			calls += n.Topics.Stats().Fetches + n.Topics.Stats().Notified
		}
		w.Logf("%d nodes, %d publishers, %d subscribers: %d calls", len(nodes), len(publishers), len(subscribers), calls)
	})
}

// Nodes start to subscribe and publish just after all rendezvous nodes have failed. Every first message must arrive.
func TestFirstMessagesWhileAllRendezvousNodesFail(t *testing.T) {
	testwait.LongOnly(t)
	for _, fault := range []string{"kill", "cut"} {
		t.Run(fault, func(t *testing.T) {
			simulate(t, func(w *world) {
				const pairs = 12
				nodes := w.crowd(2*pairs + 6)
				rendezvous := nodes[0].Topics.RendezvousNodes()
				nodes = slices.DeleteFunc(nodes, func(n *parley.Node) bool { return slices.Contains(rendezvous, n.Name()) })
				for _, n := range nodes[:pairs/2] {
					w.publish(n, "early", "")
				}
				if fault == "cut" {
					w.Cut(rendezvous...)
				} else {
					for _, name := range rendezvous {
						w.Kill(name)
					}
				}
				var wg sync.WaitGroup
				for i, publisher := range nodes[:pairs] {
					wg.Go(func() {
						time.Sleep(time.Duration(i%(pairs/2)) * 3 * time.Second)
						name := nodes[pairs+i].Name()
						w.subscribe(nodes[pairs+i], name, ignore)
						// Ignore the error, because a failed rendezvous node may be listed in Lacking.
						r, _ := publisher.Topics.Publish(w.Context(), name, nil, pubsub.Acked)
						w.equal("handled by", r.Handled, []string{name})
					})
				}
				wg.Wait()
			})
		})
	}
}
