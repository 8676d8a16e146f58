package sp

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func quietConfig() Config { return Config{Logger: slog.New(slog.DiscardHandler)} }

// connectedSurveyor returns a Surveyor that has dialed url, with its dial state and connection.
func connectedSurveyor(t *testing.T, url string) (*Surveyor, *dialing, *link) {
	t.Helper()
	v, err := NewSurveyor(quietConfig())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = v.Close() })
	if err := v.Dial(url); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	if err := v.WaitConnected(ctx, 1); err != nil {
		t.Fatal(err)
	}
	v.Socket.mu.Lock()
	defer v.Socket.mu.Unlock()
	for d := range v.dialings {
		return v, d, d.link
	}
	return nil, nil, nil
}

func respondAt(t *testing.T, url string, answer func() []byte) *Respondent {
	t.Helper()
	r, err := NewRespondent(func(context.Context, Inbound) []byte { return answer() }, quietConfig())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if _, err := r.Listen(url); err != nil {
		t.Fatal(err)
	}
	return r
}

// If a survey starts on a connection whose close has not been noticed yet, the question is sent on the next
// connection.
func TestSurveyStartedDuringDisconnectUsesNextConnection(t *testing.T) {
	yes := func() []byte { return []byte("yes") }
	r := respondAt(t, "tcp://127.0.0.1:0", yes)
	v, d, l := connectedSurveyor(t, r.URL())
	_ = r.Close()
	<-l.done
	testwait.For(t, "the disconnect is noticed", func() bool { l, _ := d.current(); return l == nil })
	v.Socket.mu.Lock()
	d.link = l // as if the close had not been noticed yet
	v.Socket.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	sv, err := v.Survey(ctx, []byte("well?"))
	if err != nil {
		t.Fatal(err)
	}
	respondAt(t, r.URL(), yes)
	n := 0
	for range sv.Answers() {
		n++
	}
	if n != 1 || len(sv.Missing()) > 0 {
		t.Errorf("%d answers, missing %v, want 1 and none", n, sv.Missing())
	}
}

// A survey that is cancelled while it queues a question waits for the outcome, so that it does not report ErrNotSent
// for a sent question.
func TestSurveyCancelledWhileSending(t *testing.T) {
	var heard atomic.Int32
	r := respondAt(t, "tcp://127.0.0.1:0", func() []byte { heard.Add(1); return nil })
	v, _, l := connectedSurveyor(t, r.URL())
	private[sync.Mutex](l.out, "mu").Lock() // blocks the question
	ctx, cancel := context.WithCancel(t.Context())
	surveys := make(chan *Survey)
	go func() {
		sv, _ := v.Survey(ctx, []byte("well?"))
		surveys <- sv
	}()
	var sv *Survey
	testwait.For(t, "the question is being queued", func() bool {
		v.each(func(under *Survey) {
			if under.mu.TryLock() {
				under.mu.Unlock()
			} else if waitsIn("OfferAt") {
				sv = under
			}
		})
		return sv != nil
	})
	cancel()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		sv.end(nil)
	}()
	select {
	case <-ended:
	case <-time.After(20 * time.Millisecond): // end may block
	}
	private[sync.Mutex](l.out, "mu").Unlock()
	<-surveys
	<-ended
	testwait.For(t, "the respondent gets the question", func() bool { return heard.Load() > 0 })
	if m := sv.Missing(); len(m) != 1 || !errors.Is(m[0].Err, ErrNoAnswer) || errors.Is(m[0].Err, ErrNotSent) {
		t.Errorf("Missing = %v, want one ErrNoAnswer without ErrNotSent", m)
	}
}

// waitsIn reports whether any goroutine is executing the named method.
func waitsIn(method string) bool {
	stacks := make([]byte, 1<<20)
	return bytes.Contains(stacks[:runtime.Stack(stacks, true)], []byte(")."+method+"("))
}
