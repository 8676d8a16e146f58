package hub

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// withWindow attaches a listener for the topic t that keeps lanes, and lets it answer a push in the given time.
func (w *testHub) withWindow(slots int, pace time.Duration) *listener {
	l, _ := w.Hub.attach(api.ListenOptions{Topics: []string{"t"}, Answer: true, Slots: slots, Lanes: true, Timeout: time.Minute})
	w.push("n2", "t", "first")
	time.Sleep(pace)
	w.answerAll(l)
	return l
}

func (w *testHub) reliable(ctx context.Context, body string) <-chan error {
	done := make(chan error, 1)
	w.TakeBroadcast(ctx, broadcast.Message{From: "n3", Reliable: true, Topic: "t", Body: []byte(body)}, func(err error) { done <- err })
	return done
}

func TestWindowFollowsThePace(t *testing.T) {
	for pace, want := range map[time.Duration]int{0: windowMessages, 2 * time.Millisecond: 5, time.Second: 1} {
		simulate(t, func(t *testing.T, w *testHub) {
			l := w.withWindow(2, pace)
			for i := range 100 {
				w.push("n2", "t", strconv.Itoa(i))
			}
			window := take(w.Hub, l)
			expect(t, fmt.Sprint("messages at ", pace), len(window), want)
			for _, ev := range window {
				expect(t, "lane", ev.Message.Lane, window[0].Seq)
			}
			w.push("n3", "t", "other")
			expect(t, "the second slot", text(take(w.Hub, l)), "other")
		})
	}
}

func TestNoWindowUnlessTheClientKeepsLanes(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(8, "t")
		w.push("n2", "t", "first")
		w.answerAll(l)
		w.pushAll("n2", "t", "1", "2")
		events := take(w.Hub, l)
		expect(t, "sent", text(events), "1")
		expect(t, "lane", events[0].Message.Lane, 0)
	})
}

func TestStoppedListenerReturnsItsFollowers(t *testing.T) {
	for _, overlaps := range []bool{false, true} {
		simulate(t, func(t *testing.T, w *testHub) {
			old := w.withWindow(1, 0)
			running := w.pushAll("n2", "t", "1", "2", "3")[0]
			expect(t, "the window", text(take(w.Hub, old)), "1 2 3")
			var next *listener
			if overlaps {
				next = w.withSlots(1, "t")
			}
			w.push("n2", "t", "4")
			w.Answer(old.listenerID, api.SeqDrain, api.Answer{Verdict: api.Declined})
			if !overlaps {
				expect(t, "left over", text(take(w.Hub, old)), "lagged:3 end")
				next = w.withSlots(1, "t")
			}
			expect(t, "the running push", <-running, errListenerGone)
			expect(t, "the next listener", w.answerAll(next), "2 3 4")
		})
	}
}

func TestNewListenerWaitsOnlyForLiveFollowers(t *testing.T) {
	for _, freezes := range []bool{false, true} {
		simulate(t, func(t *testing.T, w *testHub) {
			old := w.withWindow(1, 0)
			w.pushAll("n2", "t", "1", "2")
			window, next := take(w.Hub, old), w.withSlots(1, "t")
			w.push("n2", "t", "3")
			expect(t, "during the window", text(append(take(w.Hub, old), take(w.Hub, next)...)), "")
			if freezes {
				w.SetFrozen(old.listenerID, true)
			} else {
				w.Answer(old.listenerID, window[0].Seq, api.Answer{})
			}
			expect(t, "afterwards", w.answerAll(next), "3")
		})
	}
}

func TestCrashCountsTheWindowAsMissed(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withWindow(1, 0)
		results := []<-chan error{w.broadcast("n2", "1"), w.broadcast("n2", "2")}
		expect(t, "the window", text(take(w.Hub, l)), "1 2")
		w.lose(l)
		for _, done := range results {
			expect(t, "missed", errors.Is(<-done, wiring.ErrMissed), true)
		}
	})
}

func TestFollowersTimeoutStartsWithItsTurn(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withWindow(1, 0)
		w.pushAll("n2", "t", "1", "2")
		window := take(w.Hub, l)
		time.Sleep(50 * time.Second)
		w.Answer(l.listenerID, window[0].Seq, api.Answer{})
		time.Sleep(59 * time.Second)
		expect(t, "within its timeout", text(take(w.Hub, l)), "")
		time.Sleep(2 * time.Second)
		expect(t, "after its timeout", text(take(w.Hub, l)), "cancel")
	})
}

func TestReliableFollowerExpiresWithItsSender(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withWindow(1, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		w.reliable(ctx, "1")
		w.reliable(ctx, "2")
		window := take(w.Hub, l)
		expect(t, "the window", text(window), "1 2")
		time.Sleep(2 * time.Second)
		expect(t, "expired", window[1].Message.HasExpired(), true)
		expect(t, "later", text(take(w.Hub, l)), "cancel cancel")
	})
}

func TestReliableBroadcastPassesAFlood(t *testing.T) {
	const pace = 5 * time.Millisecond
	for _, lanes := range []bool{false, true} {
		simulate(t, func(t *testing.T, w *testHub) {
			opts := api.ListenOptions{Topics: []string{"t"}, Answer: true, Lanes: lanes}
			w.attach(t.Context(), opts, func(api.ListenerEvent) *api.Answer {
				select {
				case <-time.After(pace):
				case <-t.Context().Done():
				}
				return &api.Answer{}
			})
			_ = w.flood()
			time.Sleep(time.Second)
			synctest.Wait()
			_ = w.flood()

			ctx, cancel := context.WithTimeout(t.Context(), 16*(pace+2*windowTime))
			defer cancel()
			var results []<-chan error
			for range 16 {
				results = append(results, w.reliable(ctx, string(make([]byte, 1000))))
			}
			for _, done := range results {
				expect(t, "result", <-done, nil)
			}
		})
	}
}
