package pubsub_test

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/pubsub"
)

func TestDeferredMessageIsNotReportedAsUndelivered(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "t", func(context.Context, pubsub.Message) error { return pubsub.ErrDeferred })
		r, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
		w.equal("incomplete, deferred", errors.Is(err, pubsub.ErrIncomplete) && errors.Is(r.Failed["b"], pubsub.ErrDeferred), true)
		w.equal("receipt", []any{r.Nodes, outcomes(r)}, "[1 map[b:UNKNOWN]]")

		w.subscribe(a, "t", ignore)
		r = w.publish(a, "t", "", pubsub.Acked, pubsub.RequireSubscribers)
		w.equal("alongside another node", []any{r.Nodes, r.Handled}, "[1 [a]]")
		w.subscribe(b, "t", ignore)
		w.equal("alongside another subscription", w.publish(a, "t", "", pubsub.Acked).Handled, "[a b]")
		w.equal("failed handlers", b.Topics.Stats().Failed, 0)
	})
}

func TestSubscribersThatWereDownLearnWhatTheyMissed(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		plain := w.subscribe(b, "t", ignore)
		alone := w.subscribe(b, "t", ignore, pubsub.Group("alone"))
		shared := []*pubsub.Subscription{w.subscribe(a, "u", ignore, pubsub.Group("shared")), w.subscribe(b, "u", ignore, pubsub.Group("shared"))}
		w.publish(a, "t", "", pubsub.Acked)
		w.Cut("b")
		w.Converge()
		for range 3 {
			w.equal("down", w.publish(a, "t", "").Down, "[b]")
			w.publish(a, "u", "", pubsub.Acked)
		}
		_, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.RequireSubscribers)
		w.equal("no subscribers", errors.Is(err, pubsub.ErrNoSubscribers), true)
		w.Heal()
		w.Converge()
		settle()
		w.publish(a, "t", "", pubsub.Acked)
		w.publish(a, "u", "", pubsub.Acked)
		w.equal("missed", []uint64{plain.Missed(), alone.Missed(), shared[0].Missed() + shared[1].Missed()}, "[3 3 0]")
	})
}

func TestAckedPublishFailsIfAllSubscribersAreDown(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "*", ignore)
		w.subscribe(a, "shared", ignore)
		w.subscribe(a, "deferred", func(context.Context, pubsub.Message) error { return pubsub.ErrDeferred })
		w.publish(a, "t", "", pubsub.Acked)
		w.Cut("b")
		w.Converge()

		r, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
		w.equal("incomplete, complete, down", []any{errors.Is(err, pubsub.ErrIncomplete), r.Complete(), r.Down}, "[true false [b]]")
		_, err = a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked, pubsub.RequireSubscribers)
		w.equal("no subscribers", errors.Is(err, pubsub.ErrNoSubscribers), true)
		r, err = a.Topics.Publish(w.Context(), "deferred", nil, pubsub.Acked)
		w.equal("deferred", []any{errors.Is(err, pubsub.ErrIncomplete), outcomes(r)}, "[true map[a:UNKNOWN]]")

		w.equal("complete without Acked", w.publish(a, "t", "").Complete(), true)
		r = w.publish(a, "shared", "", pubsub.Acked)
		w.equal("with a live subscriber", []any{r.Complete(), r.Handled, r.Down}, "[true [a] [b]]")
	})
}

func TestAckedPublishFailsIfNobodyHandlesIt(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "t", ignore)
		w.publish(a, "t", "", pubsub.Acked)
		w.Stop("b")

		r, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
		w.equal("no subscribers, complete", []any{errors.Is(err, pubsub.ErrNoSubscribers), r.Complete()}, "[true false]")
		w.equal("complete if retained", w.publish(a, "t", "kept", pubsub.Acked, pubsub.Keep).Complete(), true)
		w.equal("complete without Acked", w.publish(a, "t", "").Complete(), true)
	})
}
