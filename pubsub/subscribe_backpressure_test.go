package pubsub_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

var kilobyte = strings.Repeat("x", 1000)

func TestPublisherWaitsForASubscriberThatKeepsReading(t *testing.T) {
	distant := parleytest.Link{RoundTrip: 50 * time.Millisecond, Rate: 100e6}
	for name, c := range map[string]struct {
		subscriber, group string
		each              time.Duration
		link              parleytest.Link
	}{
		"nearby":           {subscriber: "b", each: time.Millisecond},
		"on the same node": {subscriber: "a", each: 100 * time.Millisecond},
		"distant and slow": {subscriber: "b", each: time.Second, link: distant},
		"in a group":       {subscriber: "b", each: time.Second, group: "workers"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 32 << 10
				a, subscriber := w.node("a"), w.node("b")
				if c.subscriber == "a" {
					subscriber = a
				}
				var got recorder
				s := w.subscribe(subscriber, "t", got.after(c.each), pubsub.Group(c.group))
				w.SetLink("a", "b", c.link)
				for range 200 {
					w.publish(a, "t", kilobyte)
				}
				w.must(a.Topics.Flush(w.within(time.Hour)))
				w.must(s.Drain(w.within(time.Hour)))
				w.equal("handled and missed", []any{len(got.all()), s.Missed()}, "[200 0]")
			})
		})
	}
}

// However long the flood lasts, a slow subscriber delays the others once, by about MaxLag.
func TestSlowSubscriberDelaysOthersOnlyBriefly(t *testing.T) {
	for name, c := range map[string]struct{ quickNode, quickTopic, quickGroup, group string }{
		"same node":                {quickNode: "b", quickTopic: "t"},
		"same node, another topic": {quickNode: "b", quickTopic: "other"},
		"another node":             {quickNode: "c", quickTopic: "t"},
		"the publisher's node":     {quickNode: "a", quickTopic: "t"},
		"a group on the same node": {quickNode: "b", quickTopic: "t", quickGroup: "workers"},
		"a slow group":             {quickNode: "a", quickTopic: "t", group: "workers"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 32 << 10
				a, b := w.node("a"), w.node("b")
				quickNode := map[string]*pubsub.Topics{"a": a.Topics, "b": b.Topics, "c": w.node("c").Topics}[c.quickNode]
				var quick, slow recorder
				q, err := quickNode.Subscribe(c.quickTopic, quick.handle, pubsub.Group(c.quickGroup))
				w.must(err)
				w.must(q.Known(w.Context()))
				s := w.subscribe(b, "t", slow.after(200*time.Millisecond), pubsub.Group(c.group))
				began := time.Now()
				for range 1000 {
					w.publish(a, "t", kilobyte)
					time.Sleep(time.Millisecond)
				}
				w.publish(a, c.quickTopic, "last")
				settle()
				if got := quick.all(); len(got) == 0 || got[len(got)-1] != "last" || q.Missed() > 0 || time.Since(began) > 4*time.Second {
					w.Errorf("the quick subscriber got %d and missed %d messages in %v", len(got), q.Missed(), time.Since(began))
				}
				time.Sleep(time.Minute)
				w.equal("the slow one missed some", s.Missed() > 0, true)
			})
		})
	}
}

func TestNobodyWaitsLongForAStalledOrUntrustedSubscriber(t *testing.T) {
	for _, isUntrusted := range []bool{false, true} {
		t.Run(fmt.Sprint("untrusted=", isUntrusted), func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 32 << 10
				a, b := w.node("a"), w.node("b")
				if isUntrusted {
					w.subscribe(b, "t", new(recorder).after(time.Second), friend.Of(b.Topics).Untrusted())
				} else {
					w.subscribe(b, "t", new(recorder).after(time.Hour))
				}
				began := time.Now()
				for range 1000 {
					w.publish(a, "t", kilobyte)
				}
				if took := time.Since(began); took > 3*time.Second {
					w.Errorf("publishing took %v", took)
				}
			})
		})
	}
}

func TestTryPublishFailsInsteadOfWaiting(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 32 << 10
		a := w.node("a")
		var got recorder
		s := w.subscribe(w.node("b"), "t", got.after(time.Second))
		w.publish(a, "t", "first")
		began, published := time.Now(), 1
		for range 200 {
			if _, err := friend.Of(a.Topics).TryPublish(w.Context(), "t", []byte(kilobyte)); err == nil {
				published++
			}
		}
		w.equal("waited, and some were declined", []any{time.Since(began), published < 200}, "[0s true]")
		w.must(a.Topics.Flush(w.within(time.Hour)))
		w.must(s.Drain(w.within(time.Hour)))
		w.equal("handled", len(got.all()), published)
	})
}

func TestStoppingPublisherHandsOverItsQueue(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 32 << 10
		a := w.node("a")
		var got recorder
		s := w.subscribe(w.node("b"), "t", got.after(time.Second))
		for range 100 {
			w.publish(a, "t", kilobyte)
		}
		w.must(a.Topics.Drain(w.within(time.Second)))
		w.must(s.Drain(w.within(time.Hour)))
		w.equal("handled and missed", []any{len(got.all()), s.Missed()}, "[100 0]")
	})
}
