package pubsub_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/pubsub"
)

func TestShutdownWaitsForDrainingSubscription(t *testing.T) {
	simulate(t, func(w *world) {
		n := w.node("a")
		var got recorder
		s := w.subscribe(n, "t", got.after(3*time.Second))
		w.publish(n, "t", "1")
		w.publish(n, "t", "2")
		settle()
		s.Unsubscribe()
		w.must(n.Shutdown(w.within(time.Minute)))
		w.equal("bodies", got.all(), "[1 2]")
	})
}

func TestShutdownStopsHandlerThatPublishesToItself(t *testing.T) {
	simulate(t, func(w *world) {
		n := w.node("a")
		var last error
		w.subscribe(n, "t", func(ctx context.Context, _ pubsub.Message) error {
			time.Sleep(100 * time.Millisecond)
			_, last = n.Topics.Publish(ctx, "t", nil)
			return nil
		})
		w.publish(n, "t", "")
		began := time.Now()
		w.must(n.Shutdown(w.within(time.Minute)))
		w.equal("Shutdown took under 5s", time.Since(began) < 5*time.Second, true)
		w.equal("the handler's Publish returned ErrClosed", errors.Is(last, pubsub.ErrClosed), true)
	})
}

func TestPublishAfterDrainReportsClosedSubscriptions(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var got recorder
		w.subscribe(a, "t", ignore)
		w.subscribe(a, "t", ignore, pubsub.Group("g"))
		w.subscribe(b, "t", got.handle)
		w.must(a.Topics.Drain(w.within(time.Minute)))
		r, err := a.Topics.Publish(w.within(time.Minute), "t", []byte("late"))
		settle()
		w.equal("incomplete", errors.Is(err, pubsub.ErrIncomplete), true)
		w.equal("failed", slices.Sorted(maps.Keys(r.Failed)), "[@g a]")
		w.equal("at b", got.all(), "[late]")
	})
}

func TestFullSubscriptionDoesNotKeepAStoppingNodeSubscribed(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(a, "stuck", func(ctx context.Context, _ pubsub.Message) error { <-ctx.Done(); return nil })
		w.subscribe(a, "t", ignore)
		w.equal("nodes before", w.publish(b, "t", "").Nodes, 1)
		for range 20 {
			w.publish(a, "stuck", strings.Repeat("x", 512<<10))
		}
		stopped := make(chan error)
		go func() { stopped <- a.Shutdown(w.within(time.Minute)) }()
		settle()
		w.equal("nodes during shutdown", w.publish(b, "t", "").Nodes, 0)
		w.equal("the loss is reported", <-stopped != nil, true)
	})
}

func TestIdleShutdownIsFast(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		s := w.subscribe(a, "t", ignore)
		w.subscribe(a, "t", ignore, pubsub.Group("g"))
		w.publish(a, "t", "", pubsub.Acked)
		w.publish(b, "t", "", pubsub.Acked)
		settle()
		began := time.Now()
		stopped := make(chan error)
		go func() { stopped <- a.Shutdown(w.within(time.Minute)) }()
		<-s.Done()
		w.equal("tenths of a second", int(time.Since(began).Seconds()*10), 0)
		w.must(<-stopped)
	})
}
