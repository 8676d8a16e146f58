package broadcast

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// A delivery is a message whose handler takes a second.
type delivery struct {
	topic   string
	timeout time.Duration // of a reliable message; 0 for a best-effort one
	result  error         // of the handler
}

var errNoTopicListener = &refusal{wirefmt.StatusNoHandler, "the topic has no listener"}

var anyDelivery = rapid.Custom(func(t *rapid.T) delivery {
	return delivery{
		topic:   rapid.SampledFrom([]string{"a", "b"}).Draw(t, "topic"),
		timeout: rapid.SampledFrom([]time.Duration{0, 500 * ms, 1500 * ms, time.Hour}).Draw(t, "timeout"),
		result:  rapid.SampledFrom([]error{nil, errRefused, errNoTopicListener}).Draw(t, "result"),
	}
})

const neverStarted time.Duration = -1

// startTimes returns when each message's handler should start if all messages arrive at time 0, and the expected Stats.
func startTimes(deliveries []delivery, byTopic bool) (starts []time.Duration, want Stats) {
	busyUntil := make(map[string]time.Duration)
	for _, d := range deliveries {
		lane, isReliable := "", d.timeout > 0
		if byTopic {
			lane = d.topic
		}
		if isReliable && busyUntil[lane] > d.timeout {
			starts = append(starts, neverStarted)
			want.Expired++
			continue
		}
		starts = append(starts, busyUntil[lane])
		busyUntil[lane] += time.Second
		if isReliable && d.result == errNoTopicListener {
			continue
		}
		want.Handled++
		if d.result != nil {
			want.HandlerErrors++
		}
	}
	return starts, want
}

func TestHandlerRunsInOrderAndOnlyWhileTheSenderWaits(outer *testing.T) {
	property.Check(outer, 200, func(t *rapid.T) {
		deliveries, byTopic := rapid.SliceOfN(anyDelivery, 1, 6).Draw(t, "deliveries"), rapid.Bool().Draw(t, "byTopic")
		if rapid.Bool().Draw(t, "isReliable") { // only messages of one kind keep their order
			deliveries = slices.DeleteFunc(deliveries, func(d delivery) bool { return d.timeout == 0 })
		} else {
			deliveries = slices.DeleteFunc(deliveries, func(d delivery) bool { return d.timeout > 0 })
		}
		if len(deliveries) == 0 {
			t.Skip("no message is left")
		}
		rapid.SyncTest(t, func(t *rapid.T) {
			begin := time.Now()
			starts := slices.Repeat([]time.Duration{neverStarted}, len(deliveries))
			var cfg Config
			cfg.wired().ByTopic = byTopic
			a := newNetwork(t).add("a", HandlerFunc(func(_ context.Context, m Message) error {
				i, _ := strconv.Atoi(string(m.Body))
				starts[i] = time.Since(begin)
				time.Sleep(time.Second)
				return deliveries[i].result
			}), cfg)

			replies := make([]error, len(deliveries))
			var senders sync.WaitGroup
			for i, d := range deliveries {
				env := wirefmt.Envelope{Kind: codec.KindGossip, ID: wirefmt.NewID(7, uint64(i+1)), From: "x", Topic: d.topic, Body: fmt.Append(nil, i)}
				if d.timeout == 0 {
					a.post(encode(outer, env))
					continue
				}
				env.Kind = codec.KindBroadcast
				senders.Go(func() {
					ctx, cancel := context.WithTimeout(context.Background(), d.timeout)
					defer cancel()
					_, replies[i] = a.all.accept(ctx, "x", encode(outer, env))
				})
				synctest.Wait()
			}
			flushErr, flushed := a.all.Flush(context.Background()), time.Since(begin)
			senders.Wait()

			wantStarts, want := startTimes(deliveries, byTopic)
			if !slices.Equal(starts, wantStarts) {
				t.Fatalf("the handlers started at %v, want %v", starts, wantStarts)
			}
			if want := slices.Max(wantStarts) + time.Second; flushErr != nil || flushed != want {
				t.Fatalf("Flush returned %v after %v, want nil after %v", flushErr, flushed, want)
			}
			got := a.all.Stats()
			if got.Handled != want.Handled || got.HandlerErrors != want.HandlerErrors || got.Expired != want.Expired || got.Dropped+got.Busy > 0 {
				t.Fatalf("got %+v, want %+v", got, want)
			}
			for i, d := range deliveries {
				checkReply(t, d, starts[i], replies[i])
			}
		})
	})
}

// checkReply checks that a sender gets the handler's result, and gets "not started" only if the handler never
// started.
func checkReply(t *rapid.T, d delivery, start time.Duration, got error) {
	allowed := []error{context.DeadlineExceeded}
	switch {
	case d.timeout == 0:
		return
	case start == neverStarted:
		allowed = append(allowed, errNotBegun)
	case start+time.Second < d.timeout:
		allowed = []error{d.result}
	case start == 0: // the handler has run on the goroutine that replies
		allowed = append(allowed, d.result)
	}
	if !slices.Contains(allowed, got) {
		t.Fatalf("the reply to %+v is %v, want one of %v", d, got, allowed)
	}
}

func TestSlowTopicDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Logger: slog.New(slog.DiscardHandler)}
		cfg.wired().ByTopic = true
		a := newNetwork(t).add("a", HandlerFunc(func(ctx context.Context, m Message) error {
			if m.Topic == "t" {
				<-ctx.Done()
			}
			return nil
		}), cfg)
		for range maxQueued + 10 {
			hint(a.all, "x", "slow")
		}
		j := &job{msg: Message{From: "x", Topic: "quick"}}
		err := a.all.queue.offer(j)
		synctest.Wait()
		if handled := a.all.Stats().Handled; err != nil || handled != 1 {
			t.Errorf("got %v and %d handled messages, want nil and 1", err, handled)
		}
	})
}

// A reliable message that finds the handler idle bypasses the worker, but must not overlap or overtake OnLagged.
func TestOnLaggedRunsInTurnWithReliableMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events []string
		run := func(name string) {
			events = append(events, name)
			time.Sleep(time.Second)
			events = append(events, "done")
		}
		a := newNetwork(t).add("a", HandlerFunc(func(_ context.Context, m Message) error {
			run(string(m.Body))
			return nil
		}), Config{OnLagged: func(int) { run("notice") }})
		go a.all.accept(t.Context(), "x", broadcastFrom(t, "x", 7, 1, "first"))
		synctest.Wait()
		a.all.noteMissed("x", 1, errBusy)
		time.Sleep(1500 * ms)
		_, err := a.all.accept(t.Context(), "x", broadcastFrom(t, "x", 7, 2, "second"))
		if want := []string{"first", "done", "notice", "done", "second", "done"}; err != nil || !slices.Equal(events, want) {
			t.Errorf("got %q and %v, want %q and nil", events, err, want)
		}
	})
}

func TestHandlerContextIsDoneAfterTheHandler(t *testing.T) {
	for _, asksEarly := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var kept context.Context
			a := newNetwork(t).add("a", HandlerFunc(func(ctx context.Context, _ Message) error {
				kept = ctx
				if asksEarly {
					return ctx.Err()
				}
				return nil
			}), Config{})
			_, err := a.all.accept(t.Context(), "x", broadcastFrom(t, "x", 7, 1, ""))
			if err != nil || kept.Err() != context.Canceled {
				t.Errorf("got %v, and a context with the error %v; want nil and context.Canceled", err, kept.Err())
			}
		})
	}
}

func TestHandlerThatFirstAsksAfterCloseIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newNetwork(t).add("a", HandlerFunc(func(ctx context.Context, _ Message) error {
			time.Sleep(time.Second)
			if cause := context.Cause(ctx); cause != ErrClosed {
				t.Errorf("got the cause %v, want ErrClosed", cause)
			}
			return nil
		}), Config{})
		env := wirefmt.Envelope{Kind: codec.KindBroadcast, ID: wirefmt.NewID(7, 1), From: "x", Topic: "t"}
		go a.all.accept(t.Context(), "x", encode(t, env))
		synctest.Wait()
		if err := a.all.Close(); err != nil {
			t.Error(err)
		}
	})
}
