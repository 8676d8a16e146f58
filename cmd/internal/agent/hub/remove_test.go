package hub

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

// stopOnCancel makes the client of l stop the next job that the hub cancels.
func (w *resumeFixture) stopOnCancel(l *listener) {
	go func() {
		for w.Context().Err() == nil {
			ev, ok := w.next(l)
			if ev.Type == api.ListenerCancel {
				w.Answer(l.listenerID, ev.Seq, api.Answer{Err: "cancelled"})
				return
			}
			if !ok {
				select {
				case <-l.wake:
				case <-w.Context().Done():
				}
			}
		}
	}()
}

func TestRemovedJobCountsAsCancelledOnlyIfItsRemoteClientStops(t *testing.T) {
	for name, c := range map[string]struct {
		story     func(w *resumeFixture, id string)
		cancelled bool
	}{
		"the client stops":            {func(w *resumeFixture, _ string) { w.stopOnCancel(w.first) }, true},
		"the client does not respond": {func(*resumeFixture, string) {}, false},
		"the client is disconnected":  {func(w *resumeFixture, _ string) { w.lose(w.first) }, false},
		"the return time expires during removal": {func(w *resumeFixture, _ string) {
			w.lose(w.first)
			time.Sleep(returnTime - time.Second/2)
		}, false},
		"the client reconnects during removal": {func(w *resumeFixture, id string) {
			w.lose(w.first)
			time.AfterFunc(time.Second/2, func() { w.stopOnCancel(w.listen("t", "mine", id)) })
		}, true},
		"the client reconnects late": {func(w *resumeFixture, id string) {
			w.lose(w.first)
			time.Sleep(returnTime + time.Second)
			w.stopOnCancel(w.listen("t", "mine", id))
			time.Sleep(time.Minute)
		}, true},
		"only the next attempt stops": {func(w *resumeFixture, _ string) {
			w.lose(w.first)
			w.stopOnCancel(w.listen("t", "other"))
			time.Sleep(time.Minute)
		}, false},
	} {
		for _, to := range []string{"n", "@g"} {
			t.Run(name+" at "+to, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := &resumeFixture{testHub: &testHub{Hub: New(Config{Mode: PrintOff})}, T: t}
					defer w.Close()
					w.first = w.listen("t", "mine")
					handler := outbox.HandlerFunc(func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
						m.Group = "" // this hub has no node, so it cannot enter groups
						return w.HandleOutbox(ctx, tx, m)
					})
					node := parleytest.New(t).Start(parley.Config{
						Name: "n", DataDir: t.TempDir(), InboxHandler: handler, Inbox: outbox.InboxConfig{Concurrent: true},
					})
					if err := node.Enter("g"); err != nil {
						t.Fatal(err)
					}
					id, err := node.Outbox.Put(t.Context(), to, "t", nil, outbox.Options{})
					if err != nil {
						t.Fatal(err)
					}
					time.Sleep(5 * time.Second)
					job, _ := w.next(w.first)
					c.story(w, job.Message.ID)
					if e, err := node.Outbox.Remove(t.Context(), id); err != nil || e.Running.IsZero() || e.Cancelled != c.cancelled {
						t.Errorf("got cancelled %t, running since %v, %v; want a running job with cancelled %t", e.Cancelled, e.Running, err, c.cancelled)
					}
				})
			})
		}
	}
}
