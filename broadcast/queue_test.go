package broadcast

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
)

// hint queues a best-effort message.
func hint(b *Broadcaster, from, body string) {
	j := &job{msg: Message{From: from, Topic: "t", Body: []byte(body)}}
	if err := b.queue.offer(j); err != nil {
		b.refuse(j, err)
	}
}

func TestFloodDelaysOthersByOneMessageAndLosesOnlyItsOwn(t *testing.T) {
	for _, byTopic := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var seen []string
			cfg, step := Config{Logger: slog.New(slog.DiscardHandler)}, make(chan struct{})
			cfg.wired().ByTopic = byTopic
			a := newNetwork(t).add("a", HandlerFunc(func(_ context.Context, m Message) error {
				<-step
				seen = append(seen, string(m.Body))
				return nil
			}), cfg)
			hint(a.all, "loud", "running")
			synctest.Wait()
			for range maxQueued + 10 {
				hint(a.all, "loud", "flood")
			}
			hint(a.all, "quiet", "hint")
			go a.all.accept(t.Context(), "loud", broadcastFrom(t, "loud", 7, 1, "reliable"))
			synctest.Wait()
			if s := a.all.Stats(); s.QueueMessages != maxQueued+1 || s.Dropped != 11 || s.Busy != 0 {
				t.Errorf("got stats %+v, want %d queued and 11 dropped", s, maxQueued+1)
			}
			close(step)
			synctest.Wait()
			if got, want := seen[:5], []string{"running", "flood", "hint", "reliable", "flood"}; !slices.Equal(got, want) {
				t.Errorf("handled %q first, want %q", got, want)
			}
		})
	}
}

func TestQueueForgetsIdleSenders(t *testing.T) {
	q := newQueue(maxQueued, maxQueuedBytes, maxWaiting)
	q.isByTopic = true
	for i := range 10 * idleLanes {
		if err := q.offer(&job{msg: Message{From: fmt.Sprint(i), Topic: fmt.Sprint(i)}}); err != nil {
			t.Fatal(err)
		}
		j, _ := q.take()
		q.release(j)
	}
	if len(q.lanes) > idleLanes || len(q.lines) > idleLanes {
		t.Errorf("got %d lanes and %d lines, want at most %d", len(q.lanes), len(q.lines), idleLanes)
	}
}

func TestOfferDoesNotAllocate(t *testing.T) {
	q, j := newQueue(maxQueued, maxQueuedBytes, maxWaiting), &job{msg: Message{From: "x"}}
	allocs := testing.AllocsPerRun(100, func() {
		_ = q.offer(j)
		q.take()
		q.release(j)
	})
	if allocs > 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}

// takerFunc is a Handler that takes over queuing, and completes every message immediately.
type takerFunc func(Message) error

func (takerFunc) HandleBroadcast(context.Context, Message) error { panic("not called") }

func (f takerFunc) TakeBroadcast(_ context.Context, m Message, done wiring.HandoffDone) { done(f(m)) }

// The taker has told the listeners that missed the message. OnLagged would tell them again, and all others too.
func TestMessageThatTheTakerMissesIsCountedOnce(t *testing.T) {
	for _, cause := range []error{wiring.ErrBusy, errRefused} {
		synctest.Test(t, func(t *testing.T) {
			a := newNetwork(t).add("a", takerFunc(func(m Message) error {
				if string(m.Body) == "missed" {
					return fmt.Errorf("%w: %w", wiring.ErrMissed, cause)
				}
				return nil
			}), Config{OnLagged: func(int) { t.Errorf("OnLagged was called for %v", cause) }})
			hint(a.all, "x", "missed")
			hint(a.all, "x", "next")
			if err := a.all.Flush(t.Context()); err != nil {
				t.Error(err)
			}
			synctest.Wait()
			if s := a.all.Stats(); s.Dropped != 1 || s.Handled != 1 || s.HandlerErrors != 0 {
				t.Errorf("got stats %+v, want 1 dropped and 1 handled", s)
			}
		})
	}
}

func TestSlowOnLaggedDoesNotKeepTheQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var notices int
		cfg := Config{Logger: slog.New(slog.DiscardHandler), OnLagged: func(int) {
			notices++
			time.Sleep(time.Second)
		}}
		a := newNetwork(t).add("a", HandlerFunc(func(context.Context, Message) error { return nil }), cfg)
		a.all.noteMissed("x", 1, errBusy)
		for range 2 * maxQueued {
			hint(a.all, "x", "burst")
		}
		for range 100 {
			hint(a.all, "x", "steady")
			time.Sleep(100 * ms)
		}
		synctest.Wait()
		if queued := a.all.Stats().QueueMessages; queued > 0 || notices > 3 {
			t.Errorf("got %d queued messages and %d notices, want none and at most 3", queued, notices)
		}
	})
}
