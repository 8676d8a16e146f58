package hub

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// attachReporting attaches an answering listener, and returns a function that reports its state to the hub.
func (w *testHub) attachReporting(t *testing.T, fn func(api.ListenerEvent) *api.Answer) func(slots int, state api.CommandState) {
	w.attach(t.Context(), api.ListenOptions{Answer: true, Paused: true}, fn)
	listenerID := w.Handlers()[0].ListenerID
	return func(slots int, state api.CommandState) {
		if err := w.Report(listenerID, api.ListenerReport{Slots: slots, CommandState: state}); err != nil {
			t.Error(err)
		}
	}
}

func TestPushWaitsForACommandThatIsDown(t *testing.T) {
	down := api.CommandState{CameUp: true, Down: true, FailuresInARow: 4}
	restarting := down
	restarting.Starting = 1
	for name, c := range map[string]struct {
		state    api.CommandState
		outage   time.Duration
		waits    time.Duration
		rejected bool
	}{
		"short outage":  {state: down, outage: 30 * time.Second, waits: 30 * time.Second},
		"slow restart":  {state: restarting, outage: time.Hour, waits: time.Hour},
		"long outage":   {state: down, outage: time.Hour, waits: recoveryTimeout, rejected: true},
		"never came up": {state: api.CommandState{Down: true}, outage: time.Second, rejected: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestHub()
			report := w.attachReporting(t, replyWith("ok"))
			report(0, c.state)
			defer time.AfterFunc(c.outage, func() { report(1, api.CommandState{CameUp: true}) }).Stop()

			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			if _, err := w.Handle(ctx, mail(codec.KindSend, "t", "x")); !errors.Is(err, unicast.ErrNoListener) {
				t.Errorf("%s: send: got %v, want ErrNoListener", name, err)
			}
			_, err := w.Handle(t.Context(), mail(codec.KindPush, "t", "x"))
			if (err != nil) != c.rejected || time.Since(began) != c.waits {
				t.Errorf("%s: push: got %v after %v, want rejected = %v after %v", name, err, time.Since(began), c.rejected, c.waits)
			}
		})
	}
}

func TestSuspendedListenerDoesNotKeepAStoredJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		report := w.attachReporting(t, func(api.ListenerEvent) *api.Answer { return nil })
		report(1, api.CommandState{Timeout: time.Hour})
		began := time.Now()
		err := w.HandleOutbox(t.Context(), nil, outbox.Message{Topic: "t"})
		if took := time.Since(began); !errors.Is(err, errListenerStuck) || took < time.Hour+stopTimeout || took > 61*time.Minute {
			t.Errorf("got %v after %v, want errListenerStuck after just over an hour", err, took)
		}
	})
}
