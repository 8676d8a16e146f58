package hub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/outbox"
)

var allTopics = []string{"*"}

// An outbox retries a failed message and gives up after several failures, so a problem that the message did not cause
// must not count as a failure.
func TestOutboxMessages(t *testing.T) {
	deliver := func(ctx context.Context, h *Hub) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // as an Inbox does
		defer cancel()
		return h.HandleOutbox(ctx, nil, outbox.Message{ID: "n2/s/1", From: "n2", Seq: 1, Topic: "t", Body: []byte("x")})
	}
	run := func(name string, test func(*testing.T, *testHub, context.Context)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer synctest.Wait()
				defer cancel()
				test(t, newTestHub(), ctx)
			})
		})
	}
	notNow := func(t *testing.T, err error) {
		t.Helper()
		if !errors.Is(err, outbox.ErrNotNow) {
			t.Errorf("got %v, want ErrNotNow", err)
		}
	}
	answer := func(text string) func(api.ListenerEvent) *api.Answer {
		return func(api.ListenerEvent) *api.Answer { return &api.Answer{Err: text} }
	}
	silent := func(api.ListenerEvent) *api.Answer { return nil }

	run("nobody listens, with --print on", func(t *testing.T, w *testHub, ctx context.Context) {
		if err := deliver(ctx, w.Hub); err != nil || !slices.Equal(w.printedLines(), []string{"outbox x"}) {
			t.Errorf("got %v and printed %q, want nil and the message", err, w.printedLines())
		}
	})
	run("a listener answers", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Answer: true}, answer(""))
		if err := deliver(ctx, w.Hub); err != nil || len(w.printedLines()) > 0 {
			t.Errorf("got %v and printed %q, want nil and nothing", err, w.printedLines())
		}
	})
	run("a listener fails", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Answer: true}, answer("no"))
		if err := deliver(ctx, w.Hub); err == nil || errors.Is(err, outbox.ErrNotNow) || err.Error() != "no" {
			t.Errorf("got %v, want the listener's error", err)
		}
	})
	run("a listener does not answer", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Answer: true}, silent)
		if err := deliver(ctx, w.Hub); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, outbox.ErrNotNow) {
			t.Errorf("got %v, want DeadlineExceeded without ErrNotNow", err)
		}
		notNow(t, deliver(ctx, w.Hub)) // the listener is still busy
	})
	run("a printing listener does not confirm", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Topics: allTopics}, silent)
		notNow(t, deliver(ctx, w.Hub))
	})
	run("a printing listener is stopped for an hour", func(t *testing.T, w *testHub, ctx context.Context) {
		l, _ := w.Hub.attach(api.ListenOptions{Topics: allTopics, Limit: 1})
		done := make(chan error, 1)
		go func() { done <- w.HandleOutbox(ctx, nil, outbox.Message{ID: "n2/s/1", From: "n2"}) }()
		time.Sleep(time.Hour)
		ev, _ := w.next(l)
		w.Answer(l.listenerID, ev.Seq, api.Answer{})
		if err := <-done; err != nil || len(w.printedLines()) > 0 {
			t.Errorf("got %v and printed %q, want nil and nothing", err, w.printedLines())
		}
	})
	run("a confirmation comes between two attempts", func(t *testing.T, w *testHub, ctx context.Context) {
		w.mode = PrintOff
		l, _ := w.Hub.attach(api.ListenOptions{Topics: allTopics, Limit: 1})
		notNow(t, deliver(ctx, w.Hub))
		ev, _ := w.next(l)
		w.Answer(l.listenerID, ev.Seq, api.Answer{})
		w.detach(l)
		notNow(t, deliver(ctx, w.Hub))
	})
	run("a handler attaches while a printing listener is stalled", func(t *testing.T, w *testHub, ctx context.Context) {
		printer, _ := w.Hub.attach(api.ListenOptions{Topics: allTopics})
		done := make(chan error, 1)
		go func() { done <- deliver(ctx, w.Hub) }()
		synctest.Wait()
		handler, _ := w.Hub.attach(api.ListenOptions{Answer: true})
		copied, _ := w.next(printer)
		w.Answer(printer.listenerID, copied.Seq, api.Answer{})
		job, _ := w.next(handler)
		w.Answer(handler.listenerID, job.Seq, api.Answer{Err: "no"})
		if err := <-done; err == nil || err.Error() != "no" {
			t.Errorf("got %v, want the handler's error", err)
		}
	})
	run("a second printing listener attaches while the first is stalled", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Topics: allTopics}, silent)
		synctest.Wait()
		done := make(chan error, 1)
		go func() { done <- deliver(ctx, w.Hub) }()
		synctest.Wait()
		w.attach(ctx, api.ListenOptions{Topics: allTopics}, answer(""))
		if err := <-done; err != nil || len(w.printedLines()) > 0 {
			t.Errorf("got %v and printed %q, want nil and nothing", err, w.printedLines())
		}
	})
	run("a printing listener detaches without confirming", func(t *testing.T, w *testHub, ctx context.Context) {
		l, err := w.Hub.attach(api.ListenOptions{Topics: allTopics})
		if err != nil {
			t.Fatal(err)
		}
		notNow(t, deliver(ctx, w.Hub))
		w.detach(l)
		if err := deliver(ctx, w.Hub); err != nil || !slices.Equal(w.printedLines(), []string{"outbox x"}) {
			t.Errorf("got %v and printed %q, want nil and the message", err, w.printedLines())
		}
	})
	run("a listener fails again and again", func(t *testing.T, w *testHub, ctx context.Context) {
		heard := 0
		w.attach(ctx, api.ListenOptions{Topics: allTopics}, func(r api.ListenerEvent) *api.Answer {
			if r.Type == api.ListenerMessage {
				heard++
			}
			return &api.Answer{}
		})
		w.attach(ctx, api.ListenOptions{Answer: true}, answer("no"))
		synctest.Wait()
		for range 3 {
			if err := deliver(ctx, w.Hub); err == nil || err.Error() != "no" {
				t.Errorf("got %v, want the listener's error", err)
			}
			synctest.Wait()
		}
		if heard != 1 {
			t.Errorf("the printing listener got the message %d times, want 1", heard)
		}
		for i := range 2 * maxShown {
			_ = w.HandleOutbox(ctx, nil, outbox.Message{ID: fmt.Sprint("n2/s/", 2+i), From: fmt.Sprint("n", i)})
		}
		if n := len(w.shown); n > maxShown {
			t.Errorf("%d failed messages are remembered, want at most %d", n, maxShown)
		}
	})
	run("it waits for a free listener", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Answer: true}, silent)
		for _, waits := range []bool{false, true} { // the listener takes the first message
			limited := timeout.Start(ctx, "", timeout.None)
			go deliver(limited, w.Hub)
			synctest.Wait()
			if _, paused := limited.Elapsed(); paused != waits {
				t.Errorf("got timeout paused = %v, want %v", paused, waits)
			}
		}
		w.Close()
	})
	run("the printer fails", func(t *testing.T, w *testHub, ctx context.Context) {
		w.print = func(context.Context, api.Message) error { return errors.New("disk full") }
		notNow(t, deliver(ctx, w.Hub))
	})
	run("the agent stops", func(t *testing.T, w *testHub, ctx context.Context) {
		w.attach(ctx, api.ListenOptions{Answer: true}, silent)
		done := make(chan error, 2)
		for range 2 { // the listener takes one message, and the other waits
			go func() { done <- deliver(ctx, w.Hub) }()
			synctest.Wait()
		}
		start := time.Now()
		w.Drain()
		notNow(t, <-done)
		notNow(t, deliver(ctx, w.Hub))
		w.Close() // as when the grace period expires
		notNow(t, <-done)
		if took := time.Since(start); took > 0 {
			t.Errorf("shutdown took %v, want 0", took)
		}
	})
}
