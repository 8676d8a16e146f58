package hub

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/overload"
	"github.com/parley-mesh/parley/outbox"
)

func TestOverloadedListenerShedsOnlyCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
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
			} else if errors.Is(err, ErrNotBegun) && ctx.Err() == nil && strings.Contains(err.Error(), "limit: 1 slot") {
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
			t.Errorf("%d calls succeeded, and %d were shed in time", succeeded.Load(), shed.Load())
		}
	})
}
