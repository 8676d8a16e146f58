package hub

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// broadcast delivers a best-effort broadcast on the topic t, and returns a channel for its result.
func (w *testHub) broadcast(from, body string) <-chan error {
	done := make(chan error, 1)
	w.TakeBroadcast(context.Background(), broadcast.Message{From: from, Topic: "t", Body: []byte(body)}, func(err error) { done <- err })
	return done
}

// flood broadcasts from the node "flood" until the queues are full, and returns the error of the first rejection.
func (w *testHub) flood() error {
	for {
		if done := w.broadcast("flood", strings.Repeat("f", 1000)); len(done) > 0 {
			return <-done
		}
	}
}

func TestListenersLearnWhatTheNodeMissed(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		handler, other := w.withSlots(1, "t"), w.withSlots(1, "other")
		watcher, _ := w.Hub.attach(api.ListenOptions{Watch: true})
		w.NoteMissed(7)
		w.broadcast("n2", "later")
		expect(t, "the handler", w.answerAll(handler), "lagged:7 later")
		expect(t, "the watcher", w.answerAll(watcher), "lagged:7 later")
		expect(t, "the handler of another topic", w.answerAll(other), "lagged:7")
	})
}

func TestListenerLearnsWhatItsFullQueueDropped(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		slow, other := w.withSlots(1, "t"), w.withSlots(1, "other")
		if err := w.flood(); !errors.Is(err, wiring.ErrMissed) {
			t.Errorf("got %v, want ErrMissed", err)
		}
		expect(t, "the first event", text(take(w.Hub, slow)[:1]), "lagged:1")

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for ctx.Err() == nil {
			w.Take(ctx, push("n2", "t", strings.Repeat("p", api.MaxMessage)), func(error) {})
		}
		expect(t, "after a push has given up", text(take(w.Hub, slow)), "lagged:1")
		expect(t, "the handler of another topic", w.answerAll(other), "")
	})
}
