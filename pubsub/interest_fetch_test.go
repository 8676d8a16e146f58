package pubsub_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestSubscriptionsToOtherTopicsDoNotDelayPublish(t *testing.T) {
	simulate(t, func(w *world) {
		a, web := w.node("a"), w.node("web")
		w.subscribe(w.node("b"), "orders", ignore)
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		w.publish(a, "orders", "")
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			for i := range 100 {
				s, _ := web.Topics.Subscribe(fmt.Sprint("session.", i), ignore)
				time.Sleep(30 * time.Millisecond)
				s.Close()
			}
		})
		for range 300 {
			began := time.Now()
			if r := w.publish(a, "orders", ""); time.Since(began) > 0 || !r.Complete() {
				w.Fatalf("%+v after %v", r, time.Since(began))
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
}

func TestOnlyChangesOfInterestAreSent(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var subs []*pubsub.Subscription
		for i := range 1500 {
			s, err := b.Topics.Subscribe(fmt.Sprintf("devices.%08d.state", i), ignore)
			w.must(err)
			subs = append(subs, s)
		}
		w.publish(a, "t", "")
		settle()

		before := w.Traffic()
		subs[0].Close()
		w.subscribe(b, "more", ignore)
		if cost := w.Traffic() - before; cost > 5000 {
			w.Errorf("two changes took %d bytes", cost)
		}
		w.equal("patterns", a.Topics.Patterns(), b.Topics.OwnPatterns())

		// A publisher that is further behind than its peer's change log receives the full interest.
		w.Cut("b")
		for _, s := range subs[100:] {
			s.Close()
		}
		w.Heal()
		w.subscribe(b, "devices.00000000.state", ignore)
		w.equal("patterns", a.Topics.Patterns(), b.Topics.OwnPatterns())
	})
}

// A node subscribes while the publisher is missing from its member list. The publisher notices no fault, so the
// subscriber must notify it when it is listed again.
func TestForgottenPublisherIsNotifiedWhenItReturns(t *testing.T) {
	simulate(t, func(w *world) {
		nodes, _, _ := w.withoutGossip(3)
		laptop, hub := nodes[0], nodes[1]
		w.reaches(laptop.Topics, 0)
		w.interestWait = time.Minute
		hub.list.forget(laptop.list.name)
		w.known(hub.Topics)
		time.Sleep(time.Hour)
		w.reaches(laptop.Topics, 0)
		hub.list.forget("")
		settle()
		w.reaches(laptop.Topics, 1)
	})
}

// undialable starts a member whose mailbox is unreachable.
func (w *world) undialable(name string) *parley.Node {
	n := w.node(name)
	w.must(n.Cluster.Advertise(unicast.ServiceRep, ":9"))
	w.Converge()
	return n
}

func TestUndialableMemberCountsOnlyIfItMaySubscribe(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		w.subscribe(w.node("b"), "t", ignore)
		laptop := w.undialable("laptop")
		w.reaches(a.Topics, 1)

		// Unreachable members make a Publish incomplete only once gossip announces that they subscribe.
		w.undialable("phone")
		w.undialable("watch")
		time.Sleep(11 * time.Second)
		w.reaches(a.Topics, 1)

		_, err := laptop.Topics.Subscribe("t", ignore)
		w.must(err)
		time.Sleep(time.Minute)
		r, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
		w.equal("incomplete, lacking", []any{errors.Is(err, pubsub.ErrIncomplete), r.Lacking}, "[true [laptop]]")
	})
}

func TestPublisherStartedDuringPartitionReportsGap(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, _ := w.node("a"), w.node("b"), w.node("idle")
		var got recorder
		s, other := w.subscribe(b, "t", got.handle), w.subscribe(b, "other", ignore)
		w.Converge()
		w.Cut("b", "idle")
		w.Converge()
		for range 10 {
			r, err := a.Topics.Publish(w.Context(), "t", []byte("lost"), pubsub.Acked)
			w.equal("incomplete, down", []any{errors.Is(err, pubsub.ErrIncomplete), r.Down}, "[true [b]]")
		}
		w.Heal()
		w.Converge()
		w.publish(a, "t", "later", pubsub.Acked)
		w.equal("bodies, missed", []any{got.all(), s.Missed(), other.Missed()}, "[[later] 10 0]")
	})
}

func TestInterestPropagatesOverHighLatencyLink(t *testing.T) {
	const roundTrip = 1500 * time.Millisecond
	simulate(t, func(w *world) {
		nodes, _, observer := w.withoutGossip(3)
		early, late, subscriber := nodes[0], nodes[1], nodes[2]
		w.slowDown(roundTrip, 0)
		w.interestWait = time.Minute
		w.reaches(early.Topics, 0)
		w.known(subscriber.Topics)
		for _, n := range []rosterNode{early, late, observer} {
			w.reaches(n.Topics, 1)
		}

		// An observer renews its leases before they expire.
		for i := range 100 {
			began := time.Now()
			_, err := observer.Publish(w.Context(), "t", nil)
			w.must(err)
			if i > 0 && time.Since(began) > 0 {
				w.Fatalf("message %d waited %v", i, time.Since(began))
			}
			time.Sleep(200 * time.Millisecond)
		}
		s, err := late.Subscribe("t", ignore)
		w.must(err)
		w.must(s.Known(w.within(time.Minute)))
		w.reaches(observer.Topics, 2)
	})
}
