package hub

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/outbox"
)

func TestOverloadedListenerShedsOnlyCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		const work, timeout, capacity = 40 * time.Millisecond, 200 * time.Millisecond, 200
		var last string
		w.attach(t.Context(), api.ListenOptions{Answer: true, Slots: 1}, func(ev api.ListenerEvent) *api.Answer {
			if ev.Type != api.ListenerMessage {
				return nil
			}
			if ev.Message.Kind == api.KindRequest {
				if string(ev.Message.Body) < last {
					t.Errorf("request %s started after %s", ev.Message.Body, last)
				}
				last = string(ev.Message.Body)
			}
			time.Sleep(work)
			return new(api.Answer)
		})
		var succeeded, shed atomic.Int32
		request := func(i int) {
			deadline := time.Now().Add(timeout)
			ctx, cancel := context.WithDeadline(context.WithValue(t.Context(), overload.ContextKey{}, overload.Remote(deadline, 0)), deadline)
			defer cancel()
			if _, err := w.Handle(ctx, mail(codec.KindRequest, "t", fmt.Sprintf("%04d", i))); err == nil {
				succeeded.Add(1)
			} else if errors.Is(err, ErrNotStarted) && ctx.Err() == nil && strings.Contains(err.Error(), "limit: 1 slot") {
				shed.Add(1)
			}
		}
		var calls sync.WaitGroup
		for i := range 3 * capacity {
			calls.Go(func() { request(i) })
			if i == capacity {
				calls.Go(func() {
					if err := errors.Join(w.HandleOutbox(t.Context(), nil, outbox.Message{ID: "job", Topic: "t"}), <-w.push("a", "t", "")); err != nil {
						t.Error(err)
					}
				})
			}
			time.Sleep(work / 3)
		}
		calls.Wait()
		if succeeded.Load() < capacity*95/100 || shed.Load() < 2*capacity*95/100 {
			t.Errorf("%d calls succeeded and %d were shed in time, want at least 190 and 380", succeeded.Load(), shed.Load())
		}
	})
}

func TestCallsThatStartTooLateDoNotMakeAHandlerFailing(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l := w.withSlots(1)
		call := func(timeout, took time.Duration, a api.Answer) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			go w.Handle(ctx, mail(codec.KindRequest, "t", ""))
			synctest.Wait()
			events := take(w.Hub, l)
			time.Sleep(took)
			synctest.Wait()
			w.Answer(l.listenerID, events[len(events)-1].Seq, a)
		}
		call(time.Minute, time.Second, api.Answer{})
		for wantInARow, timeout := range []time.Duration{time.Second / 2, 5 * time.Second} {
			call(timeout, timeout, api.Answer{Err: "killed"})
			if got := w.Handlers()[0].FailedInARow; got != wantInARow {
				t.Errorf("got %d consecutive failures after a timeout of %v, want %d", got, timeout, wantInARow)
			}
		}
	})
}
