package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
)

// goneNow returns the error of a lookup for a node that has just left or failed.
func goneNow(cause error) error { return &cluster.LookupError{Err: cause, Since: time.Now()} }

// tally counts how often each message was handled, by its body.
type tally struct {
	mu    sync.Mutex
	times map[string]int
}

func (h *tally) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.times == nil {
		h.times = make(map[string]int)
	}
	h.times[string(m.Body)]++
	return m.Body, nil
}

func (h *tally) of(body string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.times[body]
}

func TestRefusedDialIsTriedAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		addr := "127.0.0.1:4000"
		dir := w.node("node2")
		w.change("node2", func(p *nodeState) { p.services[unicast.ServiceRep] = "tcp://" + addr })
		m := w.listen(t, "node1", nil, unicast.Config{})
		result := make(chan error, 1)
		go func() { result <- m.Send(within(t), "node2", "", nil) }()
		testwait.For(t, "a dial has failed", func() bool { return m.Stats().DialFailures > 1 })
		listen(t, dir, echo, unicast.Config{RepPort: portOf(addr)})
		if err := testwait.Receive(t, "it arrives", result); err != nil {
			t.Error(err)
		}
		if s := m.Stats().Send; s.Resent != 0 {
			t.Errorf("got stats %+v, want Resent 0", s)
		}
	})
}

// A call waits for a node that has left, failed or withdrawn its endpoints to come back.
func TestNodeIsAwaited(t *testing.T) {
	gone := func(err error) func(*nodeState) {
		return func(p *nodeState) { p.err = goneNow(err) }
	}
	for _, row := range []struct {
		name string
		goes func(*nodeState)
		err  error
	}{
		{"left", gone(errLeft), errLeft},
		{"failed", gone(errFailed), errFailed},
		{"withdrew", func(p *nodeState) { clear(p.services) }, errNoService},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			w := newWorld()
			w.listen(t, "node2", echo, unicast.Config{})
			m := w.listen(t, "node1", nil, unicast.Config{})
			hasty := w.listen(t, "node3", nil, unicast.Config{RestartWait: 50 * time.Millisecond})
			if err := errors.Join(m.Send(within(t), "node2", "", nil), hasty.Send(within(t), "node2", "", nil)); err != nil {
				t.Fatal(err)
			}
			w.change("node2", row.goes)
			wantFailure(t, hasty.Send(within(t), "node2", "", nil), unicast.NotDelivered, row.err)
			wantFailure(t, hasty.Send(within(t), "node2", "", nil), unicast.NotDelivered, row.err) // fails immediately this time
			_, err := m.Ping(within(t), "node2")
			wantFailure(t, err, unicast.NotDelivered, row.err)
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Millisecond)
			defer cancel()
			wantFailure(t, m.Send(ctx, "node2", "", nil), unicast.NotDelivered, row.err, context.DeadlineExceeded)
			result := make(chan error, 1)
			go func() { result <- m.Send(within(t), "node2", "", nil) }()
			testwait.For(t, "it waits", func() bool { return m.Stats().InFlight == 1 && m.Stats().Send.Retried > 1 })
			w.listen(t, "node2", echo, unicast.Config{})
			if err := testwait.Receive(t, "it arrives", result); err != nil {
				t.Error(err)
			}
		})
	}
}

// A new instance does not know which messages the previous one handled, so only an idempotent call is resent to it.
func TestOnlyIdempotentCallIsResentToNewInstance(t *testing.T) {
	w := newWorld()
	h := newBlock()
	there := w.listen(t, "node2", h, unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{})
	plain, idempotent := make(chan error, 1), make(chan error, 1)
	go func() { plain <- m.Send(within(t), "node2", "", []byte("plain")) }()
	go func() { idempotent <- m.Send(within(t), "node2", "", []byte("idempotent"), unicast.Idempotent) }()
	first := []unicast.Message{testwait.Receive(t, "one arrives", h.arrived), testwait.Receive(t, "two arrive", h.arrived)}
	w.change("node2", func(p *nodeState) { p.err = goneNow(errLeft) })
	there.Close() // like a crash
	wantFailure(t, testwait.Receive(t, "the call returns", plain), unicast.Unknown)
	next := newBlock()
	w.listen(t, "node2", next, unicast.Config{})
	msg := testwait.Receive(t, "the message reaches the next instance", next.arrived)
	if string(msg.Body) != "idempotent" || msg.ID == first[0].ID || msg.ID == first[1].ID {
		t.Errorf("got %q with ID %v, want the idempotent message with a new ID", msg.Body, msg.ID)
	}
	close(next.release)
	if err := testwait.Receive(t, "it is answered", idempotent); err != nil {
		t.Error(err)
	}
}

// A lateWatcher is a Directory whose Providers never yields.
type lateWatcher struct{ fakenode.Directory }

func (lateWatcher) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

func TestCalledNodeIsAwaitedAlthoughNeverListed(t *testing.T) {
	w := newWorld()
	var h tally
	there := w.listen(t, "node2", &h, unicast.Config{})
	m := listen(t, lateWatcher{w.node("node1")}, nil, unicast.Config{RestartWait: testwait.Limit})
	if err := m.Send(within(t), "node2", "", []byte("before")); err != nil {
		t.Fatal(err)
	}
	there.Close()
	testwait.For(t, "the connection is closed", func() bool { return m.Stats().Connections == 0 })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := m.Send(ctx, "node2", "", []byte("meanwhile")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the call did not wait for a restart: %v", err)
	}
}

// Each absence gets a full RestartWait, even if Providers did not list the node in between.
func TestNodeThatWasCalledAgainIsAwaitedAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const restartWait = 10 * time.Second
		w := newWorld()
		m := listen(t, lateWatcher{w.node("node1")}, nil, unicast.Config{RestartWait: restartWait})
		for absence := range 2 {
			there := w.listen(t, "node2", echo, unicast.Config{})
			if err := m.Send(within(t), "node2", "", nil); err != nil {
				t.Fatal(err)
			}
			there.Close()
			testwait.For(t, "the connection is closed", func() bool { return m.Stats().Connections == 0 })
			began := time.Now()
			wantFailure(t, m.Send(within(t), "node2", "", nil), unicast.NotDelivered, errNoService)
			if waited := time.Since(began); waited < restartWait {
				t.Errorf("absence %d: the call waited %v, want %v", absence+1, waited, restartWait)
			}
		}
	})
}

func TestGracefulRestartsUnderLoadFailNoCall(t *testing.T) {
	w := newWorld()
	var h tally
	there := w.listen(t, "node2", &h, unicast.Config{})
	var sent [2]atomic.Int64 // per sender, because one that has never reached node2 would not wait for it
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for node := range sent {
		m := w.listen(t, fmt.Sprint("sender", node), nil, unicast.Config{})
		for worker := range 4 {
			wg.Go(func() {
				for i := 0; ; i++ {
					select {
					case <-stop:
						return
					default:
					}
					body := fmt.Sprint(node, worker, i)
					var err error
					if i%2 == 0 {
						err = m.Send(within(t), "node2", "", []byte(body))
					} else {
						_, err = m.Request(within(t), "node2", "", []byte(body))
					}
					if err != nil || h.of(body) != 1 {
						t.Errorf("got %v with %d handler calls, want nil and 1", err, h.of(body))
						return
					}
					sent[node].Add(1)
				}
			})
		}
	}
	for range 5 {
		for node := range sent {
			before := sent[node].Load()
			testwait.For(t, "messages flow", func() bool { return sent[node].Load() > before+50 || t.Failed() })
		}
		if err := there.Shutdown(within(t)); err != nil {
			t.Error(err)
		}
		there = w.listen(t, "node2", &h, unicast.Config{})
	}
	close(stop)
	wg.Wait()
}

// Another instance answers at the node's address, and the Directory does not list that instance yet.
func TestCallIsRetriedUntilDirectoryHasRightInstance(t *testing.T) {
	w := newWorld()
	w.listen(t, "node2", echo, unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{})
	right := w.nodes["node2"].instance
	w.change("node2", func(p *nodeState) { p.instance = 99 })
	result := make(chan error, 1)
	go func() { result <- m.Send(within(t), "node2", "", nil) }()
	testwait.For(t, "the message is rejected and retried", func() bool { return m.Stats().Send.Retried > 1 })
	w.change("node2", func(p *nodeState) { p.instance = right })
	if err := testwait.Receive(t, "it arrives", result); err != nil {
		t.Error(err)
	}
}

// The receiver does not handle a message that it may have handled before and no longer remembers.
func TestPossiblyForgottenMessageIsNotHandledAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const window = 1 << 15
		w := newWorld()
		var calls atomic.Int32
		there := w.listen(t, "node2", on(func(context.Context, unicast.Message) ([]byte, error) {
			calls.Add(1)
			return nil, nil
		}), unicast.Config{})
		at := w.url("node2", unicast.ServiceRep)
		ask := func(instance, seq uint64, extras wirefmt.Extras) wirefmt.Status {
			return rawRequest(t, at, &wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(instance, seq),
				From: "x", To: "node2", Timeout: time.Minute, Extras: extras}).Status
		}
		again := wirefmt.Extras{Resent: true, Age: time.Millisecond}
		for i, row := range []struct {
			seq    uint64
			extras wirefmt.Extras
			want   wirefmt.Status
			calls  int32
		}{
			{seq: 10, want: wirefmt.StatusOK, calls: 1},
			{seq: 10, want: wirefmt.StatusOK, calls: 1},
			{seq: 10, extras: again, want: wirefmt.StatusOK, calls: 1},
			{seq: 11, extras: again, want: wirefmt.StatusOK, calls: 2}, // the original never arrived
			{seq: 12, extras: wirefmt.Extras{Resent: true, Age: time.Hour}, want: wirefmt.StatusForgotten, calls: 2},
			{seq: 12, want: wirefmt.StatusForgotten, calls: 2},
			{seq: 10 + 2*window, want: wirefmt.StatusOK, calls: 3},
			{seq: 10, extras: again, want: wirefmt.StatusForgotten, calls: 3},
			{seq: 13, want: wirefmt.StatusForgotten, calls: 3}, // this far behind, it may be a duplicate
		} {
			if got := ask(7, row.seq, row.extras); got != row.want || calls.Load() != row.calls {
				t.Errorf("row %d: got %v after %d calls, want %v after %d", i, got, calls.Load(), row.want, row.calls)
			}
		}
		if s := there.Stats().Send; s.Forgotten != 4 || s.Duplicates != 2 {
			t.Errorf("got stats %+v, want Forgotten 4 and Duplicates 2", s)
		}
		// On StatusForgotten, the sender reports an Unknown outcome, or sends the message again if it is idempotent.
		var p *proxy
		fake := w.fakeReplier(t, "fake", func(env wirefmt.Envelope) []byte {
			if env.Extras.Resent {
				return encoded(&wirefmt.Reply{ID: env.ID, Status: wirefmt.StatusForgotten})
			}
			if env.Topic == "first" || env.Topic == "twice" && calls.Add(1) == 4 {
				p.kill()
			}
			return encoded(&wirefmt.Reply{ID: env.ID})
		})
		defer fake.Close()
		p = newProxy(t, tcp(fake.URL()))
		w.change("fake", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
		m := w.listen(t, "node1", nil, unicast.Config{})
		wantFailure(t, m.Send(within(t), "fake", "first", nil), unicast.Unknown, unicast.ErrForgotten)
		if err := m.Send(within(t), "fake", "twice", nil, unicast.Idempotent); err != nil {
			t.Error(err)
		}
	})
}

// A receiver that cannot parse a resent message may have handled the original.
func TestUnparsedResendHasUnknownOutcome(t *testing.T) {
	w := newWorld()
	var p *proxy
	replier := w.fakeReplier(t, "node2", func(env wirefmt.Envelope) []byte {
		if env.Extras != (wirefmt.Extras{}) {
			return encoded(&wirefmt.Reply{Status: wirefmt.StatusMalformed, Text: "version 2"})
		}
		p.kill()
		return nil
	})
	defer replier.Close()
	p = newProxy(t, tcp(replier.URL()))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
	m := w.listen(t, "node1", nil, unicast.Config{})
	wantFailure(t, m.Send(within(t), "node2", "", nil), unicast.Unknown, unicast.ErrNotUnderstood)
	wantFailure(t, m.Send(within(t), "node2", "", nil, unicast.Key("k")), unicast.NotDelivered, unicast.ErrNotUnderstood)
}

// Cancellation reaches local and remote handlers, even after the message's original connection has broken.
func TestCancelReachesTheHandler(t *testing.T) {
	w := newWorld()
	ended := make(chan error, 1)
	arrived := make(chan struct{}, 1)
	h := on(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
		arrived <- struct{}{}
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	})
	there := w.listen(t, "node2", h, unicast.Config{})
	p := newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
	m := w.listen(t, "node1", h, unicast.Config{})
	for _, row := range []struct {
		node   string
		breaks bool
	}{{"node2", false}, {"node2", true}, {"node1", false}} {
		ctx, cancel := context.WithCancel(within(t))
		result := make(chan error, 1)
		go func() { result <- m.Send(ctx, row.node, "", nil) }()
		testwait.Receive(t, "the handler has it", arrived)
		if row.breaks {
			p.kill()
			testwait.For(t, "the message is resent", func() bool { return m.Stats().Send.Resent == 1 })
			if len(ended) > 0 {
				t.Error("the broken connection cancelled the handler")
			}
		}
		cancel()
		wantFailure(t, testwait.Receive(t, "the call returns", result), unicast.Unknown, context.Canceled)
		if err := testwait.Receive(t, "the handler returns", ended); err != context.Canceled {
			t.Errorf("%s: the handler's context failed with %v, want context.Canceled", row.node, err)
		}
	}
	testwait.For(t, "it is counted", func() bool { return there.Stats().Canceled >= 2 })
}

// A message whose cancellation arrives first is not handled.
func TestCancelBeforeTheMessage(t *testing.T) {
	w := newWorld()
	var calls atomic.Int32
	w.listen(t, "node2", on(func(context.Context, unicast.Message) ([]byte, error) {
		calls.Add(1)
		return nil, nil
	}), unicast.Config{})
	at := w.url("node2", unicast.ServiceRep)
	env := wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, 2), From: "x", To: "node2", Topic: "$cancel",
		Body: []byte{0, 0, 0, 0, 0, 0, 0, 3, 0xff}}
	if s := rawRequest(t, at, &env).Status; s != wirefmt.StatusOK {
		t.Errorf("cancel: got %v, want StatusOK", s)
	}
	env = wirefmt.Envelope{Kind: codec.KindSend, ID: wirefmt.NewID(7, 3), From: "x", To: "node2"}
	if s := rawRequest(t, at, &env).Status; s != wirefmt.StatusForgotten || calls.Load() != 0 {
		t.Errorf("got %v with %d handler calls, want StatusForgotten and 0", s, calls.Load())
	}
}

// After a partition, a sender's calls can arrive while the receiver still lists it as failed.
func TestCallOfASenderThatIsStillListedAsFailed(t *testing.T) {
	for name, c := range map[string]struct {
		failsAfter, takes time.Duration
		runs              int32
		cancelled         bool
	}{
		"the call is not cancelled":                  {takes: 5 * time.Second, runs: 1},
		"a rejected call is retried":                 {failsAfter: 1500 * time.Millisecond, takes: 5 * time.Second, runs: 2},
		"the failure eventually cancels the handler": {takes: time.Hour, runs: 1, cancelled: true},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			var runs atomic.Int32
			w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				if m.Topic == "warm" {
					time.Sleep(2 * time.Second) // lets the receiver confirm the sender's instance
					return nil, nil
				}
				runs.Add(1)
				select {
				case <-time.After(c.takes):
					return nil, nil
				case <-ctx.Done():
				}
				if c.cancelled {
					return nil, ctx.Err()
				}
				return nil, fmt.Errorf("%w: %w", unicast.ErrBusy, context.Cause(ctx)) // as if the message had only waited in a queue
			}), unicast.Config{HandleTimeout: time.Hour})
			m := w.listen(t, "node1", echo, unicast.Config{RestartWait: 10 * time.Second})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := m.Send(ctx, "node2", "warm", nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * time.Second)
			fail := func() { w.change("node1", func(p *nodeState) { p.err = errFailed }) }
			if c.failsAfter == 0 {
				fail()
			} else {
				time.AfterFunc(c.failsAfter, fail)
			}
			err := m.Send(ctx, "node2", "", nil)
			if (err != nil) != c.cancelled || ctx.Err() != nil || runs.Load() != c.runs {
				t.Errorf("got %d runs and %v, want %d runs and cancelled %v", runs.Load(), err, c.runs, c.cancelled)
			}
		})
	}
}

// A handler is cancelled when the Directory reports that the sender's instance is gone, but only if the Directory
// listed that instance before.
func TestHandlerIsCancelledWhenSenderDies(t *testing.T) {
	for name, dies := range map[string]func(*nodeState){
		"failed":        func(p *nodeState) { p.err = errFailed },
		"restarted":     func(p *nodeState) { p.instance += 100 },
		"not yet known": nil,
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			arrived, ended := make(chan struct{}, 1), make(chan struct{})
			there := w.listen(t, "node2", on(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
				arrived <- struct{}{}
				<-ctx.Done()
				close(ended)
				return nil, nil
			}), unicast.Config{})
			w.listen(t, "node1", echo, unicast.Config{})
			instance := w.nodes["node1"].instance
			if dies == nil {
				instance += 100
			}
			req, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), spConfig(t, sp.Config{}))
			if err != nil {
				t.Fatal(err)
			}
			defer req.Close()
			asking, giveUp := context.WithCancel(t.Context())
			var asked sync.WaitGroup
			defer asked.Wait()
			defer giveUp()
			asked.Go(func() {
				_, _ = req.Request(asking, frame(&wirefmt.Envelope{Kind: codec.KindSend,
					ID: wirefmt.NewID(instance, 1), From: "node1", To: "node2", Timeout: time.Minute}))
			})
			testwait.Receive(t, "the handler has it", arrived)
			time.Sleep(50 * time.Millisecond) // the Directory is checked immediately, and then every second
			if dies != nil {
				w.change("node1", dies)
				testwait.Receive(t, "the handler returns", ended)
				return
			}
			time.Sleep(1200 * time.Millisecond)
			if there.Stats().Handling != 1 {
				t.Error("the handler was cancelled for a sender that is not yet known")
			}
		})
	}
}

func frame(env *wirefmt.Envelope) []byte {
	b, err := env.Append(nil)
	if err != nil {
		panic(err)
	}
	return b
}
