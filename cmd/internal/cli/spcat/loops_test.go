package spcat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A fakeSocket records sent messages and receives those that the test queues.
type fakeSocket struct {
	mu   sync.Mutex
	sent []string
	in   chan Message
	err  error         // returned by send
	slow time.Duration // the duration of send
}

func newFakeSocket(bodies ...string) *fakeSocket {
	w := &fakeSocket{in: make(chan Message, 100)}
	for _, b := range bodies {
		w.in <- Message{Body: []byte(b)}
	}
	return w
}

func (w *fakeSocket) send(ctx context.Context, body []byte) error {
	if w.slow > 0 && !await.Sleep(ctx, w.slow) {
		return context.Cause(ctx)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return w.err
	}
	w.sent = append(w.sent, string(body))
	return nil
}

func (w *fakeSocket) receive(ctx context.Context) (Message, error) {
	select {
	case m := <-w.in:
		return m, nil
	default:
	}
	select {
	case m := <-w.in:
		return m, nil
	case <-ctx.Done():
		return Message{}, context.Cause(ctx)
	}
}

func (w *fakeSocket) sentText() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.sent, " ")
}

func quoted(out io.Writer) *Printer { return &Printer{Out: out, Format: Quoted} }

func TestSend(t *testing.T) {
	w := newFakeSocket()
	s, err := Send(t.Context(), Lines(t.Context(), strings.NewReader("a\nbc\n"), 9, 0, 0), w.send, Times{})
	if err != nil || s != (Sent{Messages: 2, Bytes: 3, Complete: true}) || w.sentText() != "a bc" {
		t.Errorf("got %+v, %v and sent %q; want a and bc sent completely", s, err, w.sentText())
	}
	w.err = errors.New("no")
	if s, err := Send(t.Context(), Repeat([]byte("x"), 3, 0), w.send, Times{}); !errors.Is(err, w.err) || s.Messages != 0 || s.Complete {
		t.Errorf("got %+v, %v; want the send error and no messages", s, err)
	}
	synctest.Test(t, func(t *testing.T) {
		w := newFakeSocket()
		w.slow = time.Hour
		began := time.Now()
		var timeout *TimeoutError
		if _, err := Send(t.Context(), Repeat(nil, 3, 0), w.send, Times{Send: time.Second}); !errors.As(err, &timeout) || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != time.Second {
			t.Error(err)
		}
	})
}

func TestReceive(t *testing.T) {
	var out bytes.Buffer
	in := &Intake{Printer: quoted(&out), Count: 2}
	w := newFakeSocket("a", "b", "c")
	if err := in.Receive(t.Context(), w.receive); err != nil || out.String() != "\"a\"\n\"b\"\n" || in.Taken() != 2 {
		t.Errorf("got %v and output %q, want the first two messages", err, out.String())
	}
	lost := errors.New("lost")
	in = &Intake{Printer: quoted(&out)}
	if err := in.Receive(t.Context(), func(context.Context) (Message, error) { return Message{}, lost }); !errors.Is(err, lost) {
		t.Error(err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(lost)
	if err := in.Receive(ctx, newFakeSocket().receive); !errors.Is(err, lost) {
		t.Error(err)
	}
}

func TestReceiveStopsAtIdleTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, test := range []struct {
			come, count int
			fails       string
		}{{0, 0, "no message"}, {2, 0, ""}, {2, 3, "2 messages of 3"}, {3, 3, ""}, {0, 3, "no message"}, {1, 2, "1 message of 2"}} {
			w := newFakeSocket()
			go func() {
				for range test.come {
					time.Sleep(900 * time.Millisecond)
					w.in <- Message{}
				}
			}()
			began := time.Now()
			in := &Intake{Printer: quoted(io.Discard), Count: test.count, Idle: time.Second}
			err := in.Receive(t.Context(), w.receive)
			var timeout *TimeoutError
			if (test.fails == "") != (err == nil) || test.fails != "" && (!errors.As(err, &timeout) || !strings.Contains(err.Error(), test.fails)) {
				t.Errorf("%+v: got error %v", test, err)
			}
			want := time.Duration(test.come) * 900 * time.Millisecond
			if test.come != test.count || test.count == 0 {
				want += time.Second
			}
			if took := time.Since(began); took != want {
				t.Errorf("%+v took %v, want %v", test, took, want)
			}
			synctest.Wait()
		}
	})
}

// A failingWriter fails after accepting that many bytes.
type failingWriter int

func (b *failingWriter) Write(p []byte) (int, error) {
	if *b -= failingWriter(len(p)); *b < 0 {
		return 0, io.ErrClosedPipe
	}
	return len(p), nil
}

// Concurrent calls of Take accept at most Count messages, and none after printing has failed.
func TestTake(t *testing.T) {
	for _, test := range []struct {
		room failingWriter
		want int
		err  error
	}{{1 << 20, 100, nil}, {50 * 4, 50, io.ErrClosedPipe}} {
		in := &Intake{Printer: quoted(&test.room), Count: 100}
		var wg sync.WaitGroup
		var mu sync.Mutex
		taken := 0
		for range 8 {
			wg.Go(func() {
				for range 50 {
					if in.Take(Message{Body: []byte("x")}) {
						mu.Lock()
						taken++
						mu.Unlock()
						in.Finish()
					}
				}
			})
		}
		if err := in.Wait(t.Context()); !errors.Is(err, test.err) {
			t.Errorf("%+v: %v", test, err)
		}
		wg.Wait()
		if taken != test.want || in.Taken() != test.want {
			t.Errorf("%+v: %d taken", test, taken)
		}
	}
}

func TestWaitReturnsAfterLastMessageIsFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := &Intake{Printer: quoted(io.Discard), Count: 1}
		in.Take(Message{})
		done := false
		go func() {
			time.Sleep(time.Hour)
			done = true
			in.Finish()
		}()
		if err := in.Wait(t.Context()); err != nil || !done {
			t.Errorf("got error %v and finished = %v, want nil and true", err, done)
		}
	})
}

func TestAsk(t *testing.T) {
	var out bytes.Buffer
	n := 0
	ask := func(_ context.Context, q []byte, answered func(Message) error) error {
		for i := range 2 {
			if err := answered(Message{Body: fmt.Appendf(nil, "%s%d%d", q, n, i)}); err != nil {
				return err
			}
		}
		n++
		return nil
	}
	asked, answers, err := Ask(t.Context(), Repeat([]byte("q"), 2, 0), ask, quoted(&out), Times{})
	if err != nil || asked != 2 || answers != 4 || out.String() != "\"q00\"\n\"q01\"\n\"q10\"\n\"q11\"\n" {
		t.Errorf("got %d questions, %d answers, error %v and output %q; want 2 questions and 4 answers", asked, answers, err, out.String())
	}
	full := failingWriter(0)
	if _, _, err := Ask(t.Context(), Repeat(nil, 1, 0), ask, quoted(&full), Times{}); !errors.Is(err, io.ErrClosedPipe) {
		t.Error(err)
	}
	synctest.Test(t, func(t *testing.T) {
		mute := func(ctx context.Context, _ []byte, _ func(Message) error) error {
			<-ctx.Done()
			return ctx.Err()
		}
		var timeout *TimeoutError
		if _, _, err := Ask(t.Context(), Repeat(nil, 5, 0), mute, quoted(io.Discard), Times{Receive: time.Second}); !errors.As(err, &timeout) {
			t.Error(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if _, _, err := Ask(ctx, Repeat(nil, 5, 0), mute, quoted(io.Discard), Times{Receive: time.Hour}); !errors.Is(err, context.Canceled) || errors.As(err, &timeout) {
			t.Error(err)
		}
	})
}

func TestTalk(t *testing.T) {
	var out bytes.Buffer
	w := newFakeSocket("x", "y")
	s, err := Talk(t.Context(), nil, w.send, w.receive, &Intake{Printer: quoted(&out), Count: 2}, Times{}, 0)
	if err != nil || s.Messages != 0 || out.String() != "\"x\"\n\"y\"\n" {
		t.Errorf("got %+v, %v and output %q; want x and y received and nothing sent", s, err, out.String())
	}
	synctest.Test(t, func(t *testing.T) {
		// Talk receives while sending, and for the linger time afterward.
		var out bytes.Buffer
		w := newFakeSocket()
		first := w
		for i, body := range []string{"a", "b", "c"} {
			time.AfterFunc(time.Duration(i)*time.Second+1500*time.Millisecond, func() { first.in <- Message{Body: []byte(body)} })
		}
		began := time.Now()
		s, err := Talk(t.Context(), Repeat([]byte("hi"), 3, time.Second), w.send, w.receive, &Intake{Printer: quoted(&out)}, Times{}, time.Second)
		if err != nil || s != (Sent{3, 6, true}) || out.String() != "\"a\"\n\"b\"\n" || time.Since(began) != 3*time.Second {
			t.Errorf("got %+v, %v and output %q after %v; want 3 sent and a and b received after 3s", s, err, out.String(), time.Since(began))
		}
		// The idle timeout stops Talk.
		out.Reset()
		w = newFakeSocket("a")
		s, err = Talk(t.Context(), Repeat([]byte("hi"), 0, 0), w.send, w.receive, &Intake{Printer: quoted(&out), Idle: time.Minute}, Times{}, 0)
		if err != nil || s != (Sent{1, 2, true}) || out.String() != "\"a\"\n" {
			t.Errorf("got %+v, %v and output %q; want 1 sent and a received", s, err, out.String())
		}
		// A send error stops Talk.
		w = newFakeSocket()
		w.err = errors.New("no")
		if _, err := Talk(t.Context(), Repeat(nil, 1, 0), w.send, w.receive, &Intake{Printer: quoted(&out)}, Times{}, 0); !errors.Is(err, w.err) {
			t.Error(err)
		}
		// The context's deadline stops Talk.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		w = newFakeSocket()
		if s, err := Talk(ctx, Repeat(nil, 0, 300*time.Millisecond), w.send, w.receive, &Intake{Printer: quoted(&out)}, Times{}, 0); !errors.Is(err, context.DeadlineExceeded) || s.Messages != 4 {
			t.Errorf("got %+v, %v; want 4 messages and DeadlineExceeded", s, err)
		}
	})
}
