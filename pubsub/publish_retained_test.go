package pubsub_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

func TestReturningSubscriberGetsWhatIsKeptNow(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, _ := w.node("a"), w.node("b"), w.node("c")
		var got recorder
		s := w.subscribe(b, "*", got.handle)
		for _, topic := range []string{"changed", "released", "same"} {
			w.publish(a, topic, topic+"1", pubsub.Keep, pubsub.Acked)
		}
		w.Cut("b")
		w.Converge()
		w.publish(a, "changed", "changed2", pubsub.Keep)
		w.publish(a, "changed", "changed3", pubsub.Keep)
		w.publish(a, "released", "", pubsub.Keep)
		w.Heal()
		w.Converge()
		settle()
		w.equal("bodies, missed", []any{got.all()[3:], s.Missed()}, "[[kept:changed3 kept:] 3]")
	})
}

func TestKeptMessageIsResentAfterFullQueue(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 1 << 10
		a, b := w.node("a"), w.node("b")
		var got recorder
		w.subscribe(b, "lamp", got.handle)
		w.subscribe(b, "bulk", ignore)
		w.publish(a, "lamp", "on", pubsub.Keep, pubsub.Acked)
		w.Cut("b")
		flood(w.Context(), a.Topics, "bulk", 100, 0)
		w.equal("failed", outcomes(w.publish(a, "lamp", "off", pubsub.Keep)), "map[b:UNKNOWN]")
		w.Heal()
		time.Sleep(20 * time.Second)
		w.equal("bodies", got.all(), "[on kept:off]")
	})
}

func TestKeptMessageIsResentAfterQueueIsDropped(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, _ := w.node("a"), w.node("b"), w.node("c")
		var got recorder
		w.subscribe(b, "lamp", got.handle)
		w.subscribe(b, "bulk", ignore)
		w.publish(a, "lamp", "on", pubsub.Keep, pubsub.Acked)
		w.Cut("b")
		flood(w.Context(), a.Topics, "bulk", 2000, 0) // more than can be in flight
		r, _ := a.Topics.Publish(w.within(time.Minute), "lamp", []byte("off"), pubsub.Keep, pubsub.Acked)
		w.equal("failed", outcomes(r), "map[b:UNKNOWN]")
		w.Heal()
		w.Converge()
		time.Sleep(5 * time.Second)
		w.equal("bodies", got.all(), "[on kept:off]")
	})
}

// seenAt returns the messages that a new subscription at n receives.
func (w *world) seenAt(n *pubsub.Topics, topic string) []string {
	var got recorder
	s, err := n.Subscribe(topic, got.handle)
	w.must(err)
	defer s.Close()
	w.must(s.Known(w.within(time.Minute)))
	time.Sleep(time.Second)
	return got.all()
}

func TestNodeDropsAKeptMessageThatAnotherHasReplaced(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, c := w.node("a"), w.node("b"), w.node("c")
		for i, n := range []*pubsub.Topics{a.Topics, b.Topics, a.Topics} {
			_, err := n.Publish(w.Context(), "lamp", fmt.Append(nil, i), pubsub.Keep)
			w.must(err)
			settle()
			w.equal("bodies", w.seenAt(c.Topics, "lamp"), []string{fmt.Sprint("kept:", i)})
		}
		w.publish(c, "lamp", "", pubsub.Keep)
		settle()
		w.equal("after a release", w.seenAt(c.Topics, "lamp"), "[]")
		w.equal("kept", a.Topics.Stats().Kept+b.Topics.Stats().Kept+c.Topics.Stats().Kept, 0)
	})
}

// In a large cluster, two publishers that retain a message on the same topic do not contact each other, so the
// subscriber must order their messages itself.
func TestSubscriptionGetsLatestKeptMessageLast(t *testing.T) {
	for _, c := range []struct {
		latest      string
		latestIsFar bool
		want        string
	}{{"new", false, "[kept:new]"}, {"new", true, "[kept:old kept:new]"}, {"", false, "[]"}, {"", true, "[kept:old kept:]"}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			simulate(t, func(w *world) {
				_, nodes, _ := w.withoutGossip(20)
				first, second := nodes[0], nodes[1]
				_, err := first.Publish(w.Context(), "lamp", []byte("old"), pubsub.Keep)
				w.must(err)
				settle()
				_, err = second.Publish(w.Context(), "lamp", []byte(c.latest), pubsub.Keep)
				w.must(err)
				settle()
				far := first
				if c.latestIsFar {
					far = second
				}
				go far.process.Stall(time.Second)
				w.equal("bodies", w.seenAt(nodes[2].Topics, "lamp"), c.want)
			})
		})
	}
}

func TestKeptMessageThatWasOvertakenCountsAsMissed(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var got recorder
		s := w.subscribe(w.node("c"), "lamp", got.handle)
		w.publish(a, "other", "")
		w.SetLink("a", "c", parleytest.Link{RoundTrip: 400 * time.Millisecond})
		w.publish(a, "lamp", "old", pubsub.Keep)
		w.publish(b, "lamp", "new", pubsub.Keep)
		time.Sleep(2 * time.Second)
		w.equal("bodies, missed", []any{got.all(), s.Missed()}, "[[new] 1]")
	})
}

func TestReleasesDoNotCountAgainstTheQuota(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		for i := range 3 * pubsub.MaxKept {
			w.publish(a, fmt.Sprint(i), "x", pubsub.Keep)
			w.publish(a, fmt.Sprint(i), "", pubsub.Keep)
		}
		w.equal("kept, bytes", []int{a.Topics.Stats().Kept, a.Topics.Stats().KeptBytes}, "[0 0]")
	})
}

func TestNodeThatRestartsWithAnEarlierClockReplacesItsKeptMessage(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var got recorder
		s := w.subscribe(b, "lamp", got.handle)
		a.Topics.AdvanceStamps(time.Hour)
		w.publish(a, "lamp", "on", pubsub.Keep, pubsub.Acked)
		w.Kill("a")
		w.publish(w.node("a"), "lamp", "off", pubsub.Keep, pubsub.Acked)
		w.equal("bodies, missed", []any{got.all(), s.Missed()}, "[[on off] 0]")
	})
}
