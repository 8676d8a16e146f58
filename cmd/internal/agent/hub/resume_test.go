package hub

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

const returnTime = 10 * time.Second

// resumeFixture starts with job "1" running at the listener first, whose resume secret is "mine".
type resumeFixture struct {
	*testHub
	*testing.T
	first  *listener
	result <-chan error
	cancel context.CancelCauseFunc
}

func (w *resumeFixture) listen(topic, secret string, held ...string) *listener {
	l, _ := w.Hub.attach(api.ListenOptions{
		Topics: []string{topic}, Answer: true, Timeout: time.Hour, Resume: secret, Held: held, ReturnTime: returnTime,
	})
	return l
}

func (w *resumeFixture) startJob(ctx context.Context, topic, id string) <-chan error {
	result := make(chan error, 1)
	go func() { result <- w.HandleOutbox(ctx, nil, outbox.Message{ID: id, From: id, Topic: topic}) }()
	synctest.Wait()
	return result
}

func (w *resumeFixture) gets(l *listener, id string) (seq uint64) {
	w.Helper()
	synctest.Wait()
	ev, _ := w.next(l)
	if ev.Message == nil || ev.Message.ID != id {
		w.Fatalf("the listener got %+v, want the job %s", ev, id)
	}
	return ev.Seq
}

func (w *resumeFixture) getsNothing(l *listener) {
	w.Helper()
	synctest.Wait()
	if ev, ok := w.next(l); ok {
		w.Fatalf("the listener got %+v", ev)
	}
}

func (w *resumeFixture) wantResult(want error, after time.Duration) {
	w.Helper()
	begun := time.Now()
	if err := <-w.result; !errors.Is(err, want) || errors.Is(err, outbox.ErrNotNow) != (want == ErrStopping) || time.Since(begun) != after {
		w.Errorf("the job ended with %v after %v, want %v after %v", err, time.Since(begun), want, after)
	}
}

func TestStoredJobOfAReturningClient(t *testing.T) {
	for name, story := range map[string]func(*resumeFixture){
		"it returns in time": func(w *resumeFixture) {
			w.lose(w.first)
			time.Sleep(returnTime - time.Second)
			l := w.listen("t", "mine")
			seq := w.gets(l, "1")
			time.Sleep(time.Minute)
			w.Answer(l.listenerID, seq, api.Answer{})
			w.wantResult(nil, 0)
		},
		"it reconnects before the loss is noticed": func(w *resumeFixture) {
			l := w.listen("t", "mine")
			w.lose(w.first)
			w.Answer(l.listenerID, w.gets(l, "1"), api.Answer{})
			w.wantResult(nil, 0)
		},
		"it is lost again before it reads": func(w *resumeFixture) {
			w.lose(w.first)
			w.lose(w.listen("t", "mine"))
			w.wantResult(errListenerGone, returnTime)
		},
		"another client claims the job": func(w *resumeFixture) {
			w.lose(w.first)
			w.getsNothing(w.listen("t", "other", "1"))
			w.wantResult(errListenerGone, returnTime)
		},
		"it returns with another topic": func(w *resumeFixture) {
			w.lose(w.first)
			w.getsNothing(w.listen("u", "mine", "1"))
			w.wantResult(errListenerGone, 0)
		},
		"the job keeps its time limit": func(w *resumeFixture) {
			time.Sleep(time.Hour - time.Minute)
			w.gets(w.listen("t", "mine"), "1")
			w.wantResult(errListenerStuck, time.Minute+stopTimeout)
		},
		"it has missed the removal of its job": func(w *resumeFixture) {
			w.cancel(context.Canceled)
			w.wantResult(context.Canceled, stopTimeout)
			w.lose(w.first)
			l := w.listen("t", "mine", "1")
			seq := w.gets(l, "1")
			if ev, _ := w.next(l); ev.Type != api.ListenerCancel || ev.Seq != seq {
				w.Errorf("the listener got %+v", ev)
			}
		},
		"it does not hold the removed job": func(w *resumeFixture) {
			w.lose(w.first)
			w.cancel(context.Canceled)
			synctest.Wait()
			w.getsNothing(w.listen("t", "mine"))
			w.wantResult(context.Canceled, 0)
		},
		"it cancels the listener": func(w *resumeFixture) {
			ctx, cancel := context.WithCancelCause(w.Context())
			cancel(api.ErrListenerCancelled)
			w.disconnect(ctx, w.first)
			w.wantResult(wiring.ErrInterrupted, 0)
		},
		"the hub closes while it is disconnected": func(w *resumeFixture) {
			w.lose(w.first)
			w.Drain()
			w.Close()
			w.wantResult(ErrStopping, 0)
		},
		"a shutdown does not cancel the work": func(w *resumeFixture) {
			w.cancel(outbox.ErrClosed)
			w.wantResult(outbox.ErrClosed, 0)
			w.getsNothing(w.first)
		},
		"after a restart each client gets the job that it holds": func(w *resumeFixture) {
			early := w.listen("u", "early", "2")
			w.startJob(w.Context(), "u", "3")
			time.Sleep(time.Second)
			late := w.listen("u", "late", "3")
			time.Sleep(reconnectWindow)
			w.gets(late, "3")
			w.startJob(w.Context(), "u", "4")
			w.gets(early, "4")
			w.startJob(w.Context(), "u", "2")
			w.gets(early, "2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancelCause(t.Context())
				w := &resumeFixture{testHub: newTestHub(), T: t, cancel: cancel}
				defer w.Close()
				w.first = w.listen("t", "mine")
				w.result = w.startJob(ctx, "t", "1")
				w.gets(w.first, "1")
				story(w)
			})
		})
	}
}
