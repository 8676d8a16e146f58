package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestAckedSucceedsAgainAfterAPause(t *testing.T) {
	simulate(t, func(w *world) {
		nodes, _, _ := w.withoutGossip(2)
		a, b := nodes[0], nodes[1]
		w.known(b.Topics)
		w.reaches(a.Topics, 1)
		var wg sync.WaitGroup
		wg.Go(func() { b.process.Stall(time.Second) })
		settle()
		for range 5000 {
			wg.Go(func() { _, _ = a.Publish(w.within(100*time.Millisecond), "t", nil, pubsub.Acked) })
		}
		wg.Wait()
		time.Sleep(time.Second)
		w.equal("handled", b.Stats().Handled, 5001)
		w.reaches(a.Topics, 1)
	})
}

func TestSlowTopicDelaysNoOtherResult(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "report", new(recorder).after(time.Second))
		w.subscribe(b, "ping", ignore)
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				_, err := a.Topics.Publish(w.within(5*time.Minute), "report", nil, pubsub.Acked)
				w.equal("a slow message", err, nil)
			})
		}
		settle()
		_, err := a.Topics.Publish(w.within(20*time.Millisecond), "ping", nil, pubsub.Acked)
		w.must(err)
		wg.Wait()
	})
}

func TestResultsComeInBatches(t *testing.T) {
	const roundTrip = 100 * time.Millisecond
	simulate(t, func(w *world) {
		a := w.node("a")
		w.subscribe(w.node("b"), "t", ignore)
		w.reaches(a.Topics, 1)
		w.SetLink("a", "b", parleytest.Link{RoundTrip: roundTrip})
		began := time.Now()
		w.reaches(a.Topics, 1)
		w.equal("round trips for one", int(time.Since(began)/roundTrip), 1)

		began = time.Now()
		before := allCalls(a.Mail)
		var wg sync.WaitGroup
		for range 500 {
			wg.Go(func() { w.reaches(a.Topics, 1) })
		}
		wg.Wait()
		if calls := allCalls(a.Mail) - before; calls > 30 || time.Since(began) > 4*roundTrip {
			w.Errorf("500 messages took %d calls and %v, want at most 30 calls and 4 round trips", calls, time.Since(began))
		}
	})
}

func TestResultKeepsTheErrorOfItsHandler(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		notFound := &unicast.Failure{Code: "not_found", Text: "no order 7"}
		for i, c := range []struct {
			returned, cause error
			outcome         unicast.Outcome
		}{
			{fmt.Errorf("lookup: %w", notFound), notFound, unicast.HandlerFailed},
			{fmt.Errorf("%w: the worker died", unicast.ErrNoResult), unicast.ErrNoResult, unicast.Unknown},
			{unicast.ErrNoListener, nil, unicast.HandlerFailed},
		} {
			topic := fmt.Sprint("t", i)
			w.subscribe(b, topic, func(context.Context, pubsub.Message) error { return c.returned })
			r, _ := a.Topics.Publish(w.Context(), topic, nil, pubsub.Acked)
			if outcomes(r)["b"] != c.outcome || c.cause != nil && !errors.Is(r.Failed["b"], c.cause) {
				w.Errorf("the handler returned %v: got %v, want outcome %v with cause %v", c.returned, r.Failed["b"], c.outcome, c.cause)
			}
		}
	})
}

func TestMessageThatNoHandlerSawIsNotDelivered(t *testing.T) {
	for _, end := range []string{"Close", "Goexit", "Shutdown"} {
		t.Run(end, func(t *testing.T) {
			simulate(t, func(w *world) {
				a, b := w.node("a"), w.node("b")
				s := w.subscribe(b, "t", func(ctx context.Context, _ pubsub.Message) error {
					if end == "Goexit" {
						time.Sleep(2 * time.Second)
						runtime.Goexit()
					}
					<-ctx.Done()
					return nil
				})
				w.SetLink("a", "b", parleytest.Link{RoundTrip: 50 * time.Millisecond})
				w.publish(a, "t", "occupies the handler")
				var wg sync.WaitGroup
				for range 5 {
					wg.Go(func() {
						r, _ := a.Topics.Publish(w.Context(), "t", nil, pubsub.Acked)
						w.equal("failed", outcomes(r), "map[b:NOT DELIVERED]")
					})
				}
				time.Sleep(time.Second)
				switch end {
				case "Close":
					s.Close()
				case "Shutdown":
					_ = b.Shutdown(w.within(4 * time.Second))
				}
				wg.Wait()
			})
		})
	}
}

func TestStoppingNodeReportsItsLastResults(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "t", new(recorder).after(30*time.Millisecond))
		w.reaches(a.Topics, 1)
		w.SetLink("a", "b", parleytest.Link{RoundTrip: 200 * time.Millisecond})
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { w.reaches(a.Topics, 1) })
		}
		time.Sleep(400 * time.Millisecond)
		w.Stop("b")
		wg.Wait()
	})
}

func TestPanicInOnLaggedIsSurvived(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 1 << 10
		a := w.node("a")
		var got recorder
		var told atomic.Int64
		w.subscribe(a, "t", got.after(3*time.Second), pubsub.OnLagged(func(n int) {
			told.Add(int64(n))
			panic("in OnLagged")
		}))
		for range 20 {
			w.publish(a, "t", string(make([]byte, 500)))
		}
		time.Sleep(time.Minute)
		w.equal("some missed, missed plus handled", []any{told.Load() > 0, int(told.Load()) + len(got.all())}, "[true 20]")
	})
}
