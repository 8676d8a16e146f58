package unicast_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// The test covers the errors that a sender detects without a reply from the peer.
func TestRefusals(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		w.node("mute") // offers nothing
		for name, err := range map[string]error{"left": errLeft, "failed": errFailed} {
			w.node(name)
			w.change(name, func(p *nodeState) { p.err = err })
		}
		w.addAddress("down", "tcp://"+refusing)
		m := w.listen(t, "node1", echo, unicast.Config{})
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		soon, cancelSoon := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancelSoon()
		refused := "connection refused"
		if runtime.GOOS == "windows" {
			refused = "" // Windows words it differently
		}
		for _, row := range []struct {
			name, node, topic string
			size              int
			ctx               context.Context
			cause             error
			text              string
		}{
			{name: "unknown node", node: "nobody", cause: errUnknown, text: "to nobody: unknown node (NOT DELIVERED)"},
			{name: "bad name", node: "no\nbody", cause: errUnknown, text: `to "no\nbody": unknown node (NOT DELIVERED)`},
			{name: "left", node: "left", cause: errLeft, text: "to left: node has left (NOT DELIVERED)"},
			{name: "failed", node: "failed", cause: errFailed, text: "to failed: node has failed (NOT DELIVERED)"},
			{name: "no service", node: "mute", cause: errNoService, text: "to mute: no such service: unicast-"},
			{name: "too large", node: "node2", size: 1<<20 + 1,
				text: "to node2: body is 1048577 bytes, the limit is 1048576 bytes (NOT DELIVERED)"},
			{name: "bad topic", node: "node2", topic: "a\nb", text: `to node2: topic "a\nb" contains`},
			{name: "reserved topic", node: "node2", topic: "$a", cause: unicast.ErrReservedTopic,
				text: "to node2: topics that begin with '$' are reserved (NOT DELIVERED)"},
			{name: "too late", node: "node2", ctx: cancelled, cause: context.Canceled,
				text: "to node2: context canceled (NOT DELIVERED)"},
			{name: "connection refused", node: "down", ctx: soon, // retried until the context expires
				text: "to down at tcp://" + refusing + ": " + refused},
		} {
			t.Log(row.name)
			ctx := row.ctx
			if ctx == nil {
				ctx = within(t)
			}
			body := make([]byte, row.size)
			if row.ctx == soon {
				_, pingErr := m.Ping(ctx, row.node)
				for _, err := range []error{m.Push(ctx, row.node, row.topic, body), pingErr} { // Push and Ping are not retried
					if wantFailure(t, err, unicast.NotDelivered); !strings.HasSuffix(err.Error(), refused+" (NOT DELIVERED)") || ctx.Err() != nil {
						t.Errorf("got %v, want an immediate connection failure", err)
					}
				}
			}
			_, requestErr := m.Request(ctx, row.node, row.topic, body)
			errs := map[string]error{"request": requestErr}
			if row.ctx != soon {
				errs["push"] = m.Push(ctx, row.node, row.topic, body)
				errs["send"] = m.Send(ctx, row.node, row.topic, body)
			}
			for op, err := range errs {
				e := wantFailure(t, err, unicast.NotDelivered)
				if row.cause != nil && !errors.Is(err, row.cause) {
					t.Errorf("%v does not match %v", err, row.cause)
				}
				if e.Op != op || e.Node != row.node || !strings.HasPrefix(err.Error(), "unicast: "+op+" "+row.text) {
					t.Errorf("error is\n%s, want\nunicast: %s %s", err, op, row.text)
				}
			}
			if err := m.Send(ctx, "node1", row.topic, body); row.size > 0 || row.topic != "" || row.ctx != nil {
				wantFailure(t, err, unicast.NotDelivered)
			}
		}
		if s := m.Stats(); s.Send.NotDelivered == 0 || s.Send.Unknown+s.Send.HandlerFailed > 0 || s.DialFailures < 4 {
			t.Errorf("got stats %+v, want only NotDelivered outcomes and at least 4 failed dials", s)
		}
	})
}

// The test covers each result that a handler can have, on the local node and on a remote one.
func TestHandlerOutcomes(t *testing.T) {
	w := newWorld()
	var third *unicast.Messenger
	var log logBuffer
	h := on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		switch m.Topic {
		case "error":
			return nil, errors.New("out of paper")
		case "long":
			return nil, errors.New(strings.Repeat("ä", 4000))
		case "panic":
			panic("kaboom")
		case "nobody":
			return nil, fmt.Errorf("print: %w", unicast.ErrNoListener)
		case "full":
			return nil, unicast.ErrBusy
		case "nested":
			return nil, third.Send(ctx, "node3", "nobody", nil)
		case "large":
			return make([]byte, 1<<20+1), nil
		case "late":
			<-ctx.Done()
			return nil, fmt.Errorf("printing: %w", ctx.Err())
		}
		return nil, nil
	})
	cfg := unicast.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	there := w.listen(t, "node2", h, cfg)
	third = w.listen(t, "node3", h, unicast.Config{})
	m := w.listen(t, "node1", h, cfg)
	for _, row := range []struct {
		topic   string
		outcome unicast.Outcome
		cause   error
		text    string
	}{
		{"error", unicast.HandlerFailed, nil, ": its handler failed: out of paper (HANDLER FAILED)"},
		{"long", unicast.HandlerFailed, nil, "ää (HANDLER FAILED)"},
		{"panic", unicast.HandlerFailed, nil, ": its handler panicked: kaboom (HANDLER FAILED)"},
		{"nobody", unicast.NotDelivered, unicast.ErrNoListener, ": print: no listener (NOT DELIVERED)"},
		{"full", unicast.NotDelivered, unicast.ErrBusy, ": busy (NOT DELIVERED)"},
		// node3's refusal must not make the message to node2 count as not delivered.
		{"nested", unicast.HandlerFailed, nil, "no listener (NOT DELIVERED) (HANDLER FAILED)"},
		{"large", unicast.HandlerFailed, nil, ": its handler failed: reply is 1048577 bytes, the limit is 1048576 bytes (HANDLER FAILED)"},
	} {
		for _, node := range []string{"node2", "node1"} {
			t.Run(row.topic+" "+node, func(t *testing.T) {
				_, err := m.Request(within(t), node, row.topic, nil)
				e := wantFailure(t, err, row.outcome)
				if row.cause != nil && !errors.Is(err, row.cause) || row.cause == nil && errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("got %v, want cause %v", err, row.cause)
				}
				if !strings.HasSuffix(err.Error(), row.text) {
					t.Errorf("error is %q, want …%q", err, row.text)
				}
				if remote, ok := errors.AsType[*unicast.RemoteError](err); row.outcome == unicast.HandlerFailed {
					if !ok || remote.Node != node || remote.Topic != row.topic || remote.Panic != (row.topic == "panic") {
						t.Errorf("got RemoteError %+v, want the call's node and topic, and Panic only for a panic", remote)
					}
				}
				if node == "node2" && e.URL != w.url("node2", unicast.ServiceRep) {
					t.Errorf("got URL %q, want node2's endpoint", e.URL)
				}
			})
		}
	}
	if text := log.String(); strings.Count(text, "handler panicked") != 2 || !strings.Contains(text, "outcome_test.go") {
		t.Errorf("two panics should have been logged with their stacks:\n%s", text)
	}
	if err := m.Send(within(t), "node2", "fine", nil); err != nil {
		t.Errorf("Send after the failures: %v", err)
	}
	s := there.Stats().Request
	if s.Received != 7 || s.HandlerErrors != 3 || s.HandlerPanics != 1 || s.NoListener != 1 || s.Busy != 1 || s.RepliesTooLarge != 1 {
		t.Errorf("got stats %+v, want 7 received: 3 errors and one each of panic, no listener, busy and oversized reply", s)
	}
}

// A logBuffer is a log that can be read while it is being written.
type logBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// The handler's context expires after the timeout in the envelope, even if the sender is still waiting.
func TestHandlerTimeout(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		late := on(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		w.listen(t, "node2", late, unicast.Config{})
		env := wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, 7), From: "x", To: "node2", Timeout: time.Millisecond}
		reply := rawRequest(t, w.url("node2", unicast.ServiceRep), &env)
		if reply.Status != wirefmt.StatusTimeout || reply.ID != env.ID {
			t.Fatalf("got reply %+v, want StatusTimeout with the request's ID", reply)
		}
		// A sender that is still waiting reports that status as a timeout with an unknown outcome.
		fake := w.fakeReplier(t, "fake", func(env wirefmt.Envelope) []byte {
			return encoded(&wirefmt.Reply{ID: env.ID, Status: wirefmt.StatusTimeout, Text: "too late"})
		})
		defer fake.Close()
		m := w.listen(t, "node1", nil, unicast.Config{})
		err := m.Send(within(t), "fake", "", nil)
		wantFailure(t, err, unicast.Unknown, context.DeadlineExceeded)
		if _, ok := errors.AsType[*unicast.RemoteError](err); !ok {
			t.Errorf("got %v, want a *RemoteError", err)
		}
	})
}

// The test kills connections at random while messages are in flight. Every message must be handled exactly once, and
// each reported outcome must match what happened.
func TestOutcomesAreTrue(t *testing.T) {
	const n = 1000
	w := newWorld()
	var handled [n]atomic.Int32
	w.listen(t, "node2", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		handled[binary.BigEndian.Uint32(m.Body)].Add(1)
		return nil, nil
	}), unicast.Config{})
	p := newProxy(t, strings.TrimPrefix(w.url("node2", unicast.ServiceRep), "tcp://"))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
	m := w.listen(t, "node1", nil, unicast.Config{})

	stop := make(chan struct{})
	random := testwait.Rand(t.Name())
	var killer sync.WaitGroup
	killer.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(random.IntN(3000)) * time.Microsecond):
				p.kill()
			}
		}
	})
	var errs [n]error
	var wg sync.WaitGroup
	for worker := range 8 {
		wg.Go(func() {
			for i := worker; i < n; i += 8 {
				for i >= n/2 && p.killed.Load() == 0 { // ensures that at least one connection is killed
					time.Sleep(time.Millisecond)
				}
				errs[i] = m.Send(within(t), "node2", "", binary.BigEndian.AppendUint32(nil, uint32(i)))
			}
		})
	}
	wg.Wait()
	close(stop)
	killer.Wait()

	outcomes := map[string]int{}
	for i, err := range errs {
		times := handled[i].Load()
		e, _ := errors.AsType[*unicast.Error](err)
		switch {
		case times > 1:
			t.Errorf("message %d was handled %d times", i, times)
		case err == nil:
			outcomes["handled"]++
			if times != 1 {
				t.Errorf("message %d was acknowledged but not handled", i)
			}
		case e == nil || e.Outcome == unicast.HandlerFailed:
			t.Errorf("message %d: %v", i, err)
		default:
			outcomes[e.Outcome.String()]++
			if e.Outcome == unicast.NotDelivered && times != 0 {
				t.Errorf("message %d was handled, but its call returned %v", i, err)
			}
		}
	}
	t.Logf("%v, %d connections killed", outcomes, p.killed.Load())
	if outcomes["handled"] != n || p.killed.Load() == 0 {
		t.Error("not all messages were handled, or no connection was killed")
	}
}

// The connection breaks while the handler runs. The message is resent on a new connection, and the duplicate waits
// for the original's result.
func TestConnectionLostMidRequest(t *testing.T) {
	w := newWorld()
	h := newBlock()
	there := w.listen(t, "node2", h, unicast.Config{})
	p := newProxy(t, strings.TrimPrefix(w.url("node2", unicast.ServiceRep), "tcp://"))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
	m := w.listen(t, "node1", nil, unicast.Config{})
	sent, asked := make(chan error, 1), make(chan error, 1)
	go func() { sent <- m.Send(within(t), "node2", "", nil) }()
	go func() {
		reply, err := m.Request(within(t), "node2", "", []byte("pong"))
		if err == nil && string(reply) != "pong" {
			err = fmt.Errorf("reply is %q", reply)
		}
		asked <- err
	}()
	testwait.Receive(t, "the handler has one", h.arrived)
	testwait.Receive(t, "and the other", h.arrived)
	p.kill()
	testwait.For(t, "both come again", func() bool { return there.Stats().RepListener.Handling == 4 })
	close(h.release)
	if err := errors.Join(testwait.Receive(t, "send", sent), testwait.Receive(t, "request", asked)); err != nil {
		t.Error(err)
	}
	testwait.For(t, "the loss is counted", func() bool { return m.Stats().Lost == 1 })
	if s := m.Stats(); s.Dials != 2 || s.Send.Resent != 1 || s.Request.Resent != 1 {
		t.Errorf("got sender stats %+v, want 2 dials and each call resent once", s)
	}
	if s := there.Stats(); len(h.arrived) != 0 || s.Send.Duplicates != 1 || s.Request.Duplicates != 1 {
		t.Errorf("got receiver stats %+v, want one duplicate of each call and no second handler call", s)
	}
}

// An oversized reply closes the connection. The calls on it must report Unknown, and not that they were too large or
// not delivered.
func TestReplyOverTheLimit(t *testing.T) {
	w := newWorld()
	h := newBlock()
	w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		if m.Topic == "large" {
			return make([]byte, 64<<10), nil
		}
		return h.Handle(ctx, m)
	}), unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{MaxMessage: 1 << 10})
	bystander := make(chan error, 1)
	go func() { bystander <- m.Send(within(t), "node2", "", nil) }()
	testwait.Receive(t, "another message arrives", h.arrived)
	_, err := m.Request(within(t), "node2", "large", nil)
	wantFailure(t, err, unicast.Unknown, sp.ErrConnectionLost)
	wantFailure(t, testwait.Receive(t, "the other one notices", bystander), unicast.Unknown, sp.ErrConnectionLost)
}

func TestHandlerDeadlineIsCappedWhateverTheSenderClaims(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		deadlines := make(chan time.Time, 1)
		w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			deadline, _ := ctx.Deadline()
			deadlines <- deadline
			return nil, nil
		}), unicast.Config{Timeout: time.Minute})
		for i, row := range []struct{ claimed, most time.Duration }{
			{0, time.Minute}, {time.Second, time.Second}, {49 * 24 * time.Hour, time.Hour},
		} {
			rawRequest(t, w.url("node2", unicast.ServiceRep), &wirefmt.Envelope{
				Kind: codec.KindSend, ID: wirefmt.NewID(7, uint64(i)), From: "x", To: "node2", Timeout: row.claimed,
			})
			deadline := testwait.Receive(t, "deadline", deadlines)
			if deadline.IsZero() || time.Until(deadline) > row.most {
				t.Errorf("timeout %v: the handler's deadline is %v, want at most %v from now", row.claimed, deadline, row.most)
			}
		}
	})
}

// If a Directory's error has a Reason method, the error text uses it and does not repeat the node's name.
func TestErrorUsesShortReasonOfDirectory(t *testing.T) {
	w := newWorld()
	w.node("node2")
	w.change("node2", func(p *nodeState) { p.err = shortError{} })
	m := w.listen(t, "node1", nil, unicast.Config{})
	err := m.Send(within(t), "node2", "", nil)
	wantFailure(t, err, unicast.NotDelivered, shortError{})
	if want := "unicast: send to node2: gone fishing (NOT DELIVERED)"; err.Error() != want {
		t.Errorf("error is %q, want %q", err, want)
	}
}

type shortError struct{}

func (shortError) Error() string  { return "directory: lookup node2: gone fishing" }
func (shortError) Reason() string { return "gone fishing" }

// A handler that returns the refusal of its own nested call or stream has still handled the message.
func TestNestedRefusalsAreFailures(t *testing.T) {
	for _, nested := range []error{
		&unicast.Error{Outcome: unicast.NotDelivered, Err: unicast.ErrNoListener},
		&unicast.StreamError{Op: "receive", Err: unicast.ErrBusy},
	} {
		m := newWorld().listen(t, "node1", on(func(context.Context, unicast.Message) ([]byte, error) {
			return nil, errors.Join(errors.New("billing"), nested)
		}), unicast.Config{})
		wantFailure(t, m.Send(within(t), "node1", "", nil), unicast.HandlerFailed)
	}
}

func TestHandleTimeoutIsNamedAndCanBeRaised(t *testing.T) {
	for limit, want := range map[time.Duration]string{time.Second: "1s (unicast.Config.HandleTimeout)", -1: "<nil>"} {
		simulated(t, func(t *testing.T) {
			w := newWorld()
			w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				if deadline, _ := ctx.Deadline(); time.Until(deadline) > 2*time.Hour {
					return nil, nil
				}
				<-ctx.Done()
				return nil, ctx.Err()
			}), unicast.Config{HandleTimeout: limit})
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour)
			defer cancel()
			err := w.listen(t, "node1", nil, unicast.Config{}).Send(ctx, "node2", "", nil)
			if !strings.Contains(fmt.Sprint(err), want) || err != nil && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("HandleTimeout %v: got %v, want %s", limit, err, want)
			}
		})
	}
}
