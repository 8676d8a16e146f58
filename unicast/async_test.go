package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// A scene is a sender, and a receiver w1 behind a proxy. The receiver's handler does what each message body requests.
type scene struct {
	t                *testing.T
	w                *world
	sender, receiver *unicast.Messenger
	proxy            *proxy
	slots            *unicast.Slots
	to               string
	request          requestFunc

	arrived chan struct{} // signals each "wait" message that reaches the handler
	release chan struct{}
	mu      sync.Mutex
	log     []string // what the handler saw and returned
}

func (s *scene) Handle(ctx context.Context, m unicast.Message) (reply []byte, err error) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.log = append(s.log, fmt.Sprint(m.From, m.Group, m.Topic, m.Headers, m.Expires.IsZero(), string(m.Body), ": ", err))
	}()
	switch string(m.Body) {
	case "fail":
		return nil, errors.New("no")
	case "busy":
		return nil, unicast.ErrBusy
	case "nobody":
		return nil, unicast.ErrNoListener
	case "large":
		return make([]byte, 9), nil
	case "wait":
		s.arrived <- struct{}{}
		select {
		case <-s.release:
		case <-ctx.Done():
			time.Sleep(time.Millisecond) // lets the caller give up first
			return nil, context.Cause(ctx)
		}
	}
	return m.Body, nil
}

func (s *scene) call(body string) (completions, func()) {
	return s.request(s.t, s.t.Context(), s.sender, s.to, body, 3*time.Second, wiring.CallOptions{})
}

// startBlocked starts a call and waits until it blocks in the handler.
func (s *scene) startBlocked() (completions, func()) {
	result, cancel := s.call("wait")
	testwait.Receive(s.t, "the call reaches the handler", s.arrived)
	return result, cancel
}

// startQueued starts a call that must wait for a slot, either at the sender or at the group member.
func (s *scene) startQueued(timeout time.Duration) (completions, func()) {
	s.startBlocked()
	if s.to == "w1" {
		for range 3 {
			s.startBlocked()
		}
	}
	s.slots.Resize(0) // otherwise the member would admit the job in advance
	result, cancel := s.request(s.t, s.t.Context(), s.sender, s.to, "ok", timeout, wiring.CallOptions{})
	testwait.For(s.t, "the call is queued", func() bool { return s.to == "w1" || s.receiver.GroupStats()[s.to].Waiting == 1 })
	synctest.Wait()
	return result, cancel
}

func answered(body string) func(*scene) completions {
	return func(s *scene) completions {
		result, _ := s.request(s.t, s.t.Context(), s.sender, s.to, body, 2*time.Second, wiring.CallOptions{})
		return result
	}
}

// Each scenario returns the result of one call, whose description must contain want.
var scenarios = []struct {
	name, want string
	play       func(*scene) completions
}{
	{"success", "ok", answered("ok")},
	{"empty", "<nil>", answered("")},
	{"error", "handler failed", answered("fail")},
	{"no listener", "not delivered", answered("nobody")},
	{"large reply", "handler failed", answered("large")},
	{"timeout", "deadline exceeded", answered("wait")},
	{"headers", "ok", func(s *scene) completions {
		h, _ := codec.NewHeaders("a", "b")
		ctx := codec.WithHeaders(s.t.Context(), h)
		result, _ := s.request(s.t, ctx, s.sender, s.to, "ok", time.Minute, wiring.CallOptions{})
		return result
	}},
	{"cancel", "canceled", func(s *scene) completions {
		result, cancel := s.startBlocked()
		cancel()
		return result
	}},
	{"context ends", "gone", func(s *scene) completions {
		ctx, cancel := context.WithCancelCause(s.t.Context())
		result, _ := s.request(s.t, ctx, s.sender, s.to, "wait", time.Minute, wiring.CallOptions{})
		<-s.arrived
		cancel(errors.New("gone"))
		return result
	}},
	{"copy waits for the answer", "wait", func(s *scene) completions {
		result, _ := s.startBlocked()
		s.proxy.kill()
		testwait.For(s.t, "a copy arrives", func() bool { return s.receiver.Stats().Request.Received == 3 })
		close(s.release)
		return result
	}},
	{"copy finds the answer", "wait", func(s *scene) completions {
		result, _ := s.startBlocked()
		s.proxy.pause()
		close(s.release)
		synctest.Wait()
		s.proxy.kill()
		s.proxy.resume()
		return result
	}},
	{"cancel of a copy", "canceled", func(s *scene) completions {
		result, cancel := s.startBlocked()
		s.proxy.kill()
		testwait.For(s.t, "a copy arrives", func() bool { return s.receiver.Stats().Request.Received == 3 })
		cancel()
		return result
	}},
	{"receiver shuts down", "wait", func(s *scene) completions {
		result, _ := s.startBlocked()
		ended := make(chan error, 1)
		go func() { ended <- s.receiver.Shutdown(within(s.t)) }()
		synctest.Wait()
		close(s.release)
		if err := <-ended; err != nil {
			s.t.Error(err)
		}
		return result
	}},
	{"receiver dies", "unknown", func(s *scene) completions {
		result, _ := s.startBlocked()
		s.proxy.pause()
		go s.receiver.Close() // Close waits for the Starter's next poll, which must not give the sender time to retry
		synctest.Wait()
		s.w.change("w1", func(p *nodeState) { p.err = errFailed })
		synctest.Wait()
		s.proxy.resume()
		return result
	}},
	{"sender shuts down", "wait", func(s *scene) completions {
		result, _ := s.startBlocked()
		ended := make(chan error, 1)
		go func() { ended <- s.sender.Shutdown(within(s.t)) }()
		synctest.Wait()
		close(s.release)
		if err := <-ended; err != nil {
			s.t.Error(err)
		}
		return result
	}},
	{"sender closes", "unknown", func(s *scene) completions {
		result, _ := s.startBlocked()
		s.sender.Close()
		return result
	}},
	{"slot comes free", "ok", func(s *scene) completions {
		result, _ := s.startQueued(time.Minute)
		close(s.release)
		testwait.For(s.t, "the others are done", func() bool { return s.sender.Stats().InFlight <= 1 })
		s.slots.Resize(1)
		return result
	}},
	{"no slot in time", "busy", func(s *scene) completions {
		result, _ := s.startQueued(time.Second)
		return result
	}},
	{"cancel without a slot", "not delivered", func(s *scene) completions {
		result, cancel := s.startQueued(time.Minute)
		cancel()
		return result
	}},
	{"close without a slot", "not delivered", func(s *scene) completions {
		result, _ := s.startQueued(time.Minute)
		s.sender.Close()
		return result
	}},
}

// varying matches the text that differs between runs of a scenario: ports, and which side first notices that a
// connection or node is gone.
var varying = regexp.MustCompile(`127\.0\.0\.1:\d+|(connection lost|not sent)[^\n]*`)

// runScenario plays a scenario, and returns a description of the result, the handler's log and both nodes'
// statistics.
func runScenario(t *testing.T, to string, request requestFunc, starts bool, play func(*scene) completions) string {
	s := &scene{t: t, w: newWorld(), to: to, request: request, slots: unicast.NewSlots(1), arrived: make(chan struct{}, 8), release: make(chan struct{})}
	var h unicast.Handler = slotted{s, s.slots}
	fast := polling(slotted{s, s.slots})
	if starts {
		h = fast
	}
	s.receiver = listen(t, grouped{s.w.node("w1")}, h, unicast.Config{MaxMessage: 8})
	s.proxy = newProxy(t, s.w.url("w1", unicast.ServiceRep)[len("tcp://"):])
	s.w.change("w1", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + s.proxy.addr })
	s.sender = listen(t, grouped{s.w.node("front")}, nil, unicast.Config{InFlight: 4})
	if _, err := s.sender.Request(within(t), to, "t", nil); err != nil {
		t.Fatal(err)
	}
	r := testwait.Receive(t, "the result", play(s))
	testwait.For(t, "no call is in progress", func() bool { return s.receiver.Stats().Handling+s.sender.Stats().InFlight == 0 })
	synctest.Wait()
	if starts && fast.started.Load() == 0 {
		t.Error("Start was not called")
	}
	outcome := ""
	if failure, ok := errors.AsType[*unicast.Error](r.err); ok {
		outcome = fmt.Sprint(failure.Outcome, " at ", failure.Node, failure.Group)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.Sort(s.log)
	return varying.ReplaceAllString(fmt.Sprintf("%q of %q, %s: %v;\nhandler %q;\nsender %+v\nreceiver %+v\n%+v", r.reply, r.member, outcome, r.err,
		s.log, s.sender.Stats().Request, s.receiver.Stats().Request, s.receiver.GroupStats()), "…")
}

// Start and a Starter must give the same result in each scenario as Request and Handle.
func TestFastAndSlowPathsAgree(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		for _, scenario := range scenarios {
			t.Run(to+" "+scenario.name, func(t *testing.T) { comparePaths(t, to, scenario.want, scenario.play) })
		}
	}
}

func comparePaths(t *testing.T, to, want string, play func(*scene) completions) {
	t.Helper()
	var slow, fast string
	simulated(t, func(t *testing.T) { slow = runScenario(t, to, byRequest, false, play) })
	simulated(t, func(t *testing.T) { fast = runScenario(t, to, byStart, true, play) })
	if result, _, _ := strings.Cut(fast, "\n"); fast != slow || !strings.Contains(strings.ToLower(result), want) {
		t.Errorf("want equal results containing %q\nfast path: %s\nslow path: %s", want, fast, slow)
	}
}

func TestStartedJobMovesOnFromBusyMember(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		busy := on(func(context.Context, unicast.Message) ([]byte, error) { return nil, unicast.ErrBusy })
		there := listen(t, grouped{w.node("w1")}, polling(slotted{busy, nil}), unicast.Config{})
		listen(t, grouped{w.node("w2")}, echoing(nil), unicast.Config{})
		m := listen(t, grouped{w.node("front")}, nil, unicast.Config{})
		testwait.For(t, "w1 has rejected three jobs", func() bool {
			result, _ := byStart(t, t.Context(), m, "@workers", "ok", time.Minute, wiring.CallOptions{})
			if r := <-result; r != (completed{"ok", "w2", nil}) {
				t.Fatalf("got %+v, want ok from w2", r)
			}
			return there.GroupStats()["@workers"].Rejected >= 3
		})
	})
}

func TestStartDeclines(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{MaxMessage: 8})
		var options wiring.CallOptions
		declines := func(why string, ctx context.Context, to, topic string, size int) {
			before := m.Stats()
			if friend.Of(m).Start(ctx, new(wiring.Call), codec.KindSend, to, topic, make([]byte, size), time.Second, options, make(completions, 1), nil) {
				t.Errorf("Start accepted a call %s", why)
			} else if s := m.Stats(); s.Send != before.Send || s.InFlight != 0 {
				t.Errorf("a declined call %s was counted: %+v", why, s)
			}
		}
		ctx := t.Context()
		declines("without a connection", ctx, "node2", "t", 0)
		if err := m.Send(ctx, "node2", "t", nil); err != nil {
			t.Fatal(err)
		}
		declines("to this node", ctx, "node1", "t", 0)
		declines("to an empty group", ctx, "@workers", "t", 0)
		declines("to a reserved topic", ctx, "node2", "$t", 0)
		declines("over the limit", ctx, "node2", "t", 9)
		options = wiring.CallOptions{Key: "\n"}
		declines("with an invalid key", ctx, "node2", "t", 0)
		options = wiring.CallOptions{TTL: 1}
		declines("that expires immediately", ctx, "node2", "t", 0)
		options = wiring.CallOptions{}
		m.Close()
		declines("after Close", ctx, "node2", "t", 0)
	})
}

// Even calls that exceed the slots of the peer or of the member need no goroutine.
func TestFloodTakesTheFastPath(t *testing.T) {
	secured := newSecured(t)
	for _, to := range []string{"w1", "@workers"} {
		for _, size := range []int{64, 20 << 10} { // 256 of them fit Config.QueueBytes
			t.Run(fmt.Sprint(to, " ", size), func(t *testing.T) {
				h := echoing(unicast.NewSlots(256))
				// When replies wait for queue space, the receiver slows its reader by using the slow path. Replies
				// get a quarter of QueueBytes, so with this limit they all fit, however late the sender reads them.
				there := listen(t, grouped{secured.node(t, "w1")}, h, unicast.Config{QueueBytes: 64 << 20})
				m := listen(t, grouped{secured.node(t, "front")}, nil, unicast.Config{})
				const n = 1500
				newFlood(t, m, to, 1024, size).run(n)
				if handed, handled := unicast.HandedOver(m), h.handled.Load(); handed > n/10 || handled > n/10 {
					t.Errorf("of %d calls, %d took the sender's slow path and %d the receiver's, want at most a tenth each", n, handed, handled)
				}
				if here, there := m.Stats().Request, there.Stats().Request; here.OK != n+2 || there.Handled != n+2 {
					t.Errorf("got sender %+v\nreceiver %+v\nwant %d OK and handled", here, there, n+2)
				}
			})
		}
	}
}

// Each call completes exactly once and releases its resources, whenever it is cancelled.
func TestCancelRacesWithCompletion(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		t.Run(to, func(t *testing.T) {
			w := newWorld()
			there := listen(t, grouped{w.node("w1")}, echoing(unicast.NewSlots(2)), unicast.Config{})
			m := listen(t, grouped{w.node("front")}, nil, unicast.Config{InFlight: 4})
			after := newFlood(t, m, to, 8, 1)
			var callers sync.WaitGroup
			for range 16 {
				callers.Go(func() {
					c := new(wiring.Call)
					for i := range 50 {
						result := make(completions, 1)
						if !friend.Of(m).Start(t.Context(), c, codec.KindRequest, to, "t", []byte("ok"), waitLimit, wiring.CallOptions{}, result, nil) {
							t.Error("Start declined the call")
							return
						}
						for range i % 8 {
							runtime.Gosched()
						}
						c.Cancel()
						if r := <-result; r.reply != "ok" && !errors.Is(r.err, context.Canceled) {
							t.Errorf("got %+v, want ok or context.Canceled", r)
						}
					}
				})
			}
			callers.Wait()
			after.run(100)
			if err := errors.Join(m.Shutdown(within(t)), there.Shutdown(within(t))); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestMessageIsAnsweredWhenStartDeclinesOrPanics(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", &starter{slotted: slotted{echo, nil}, start: func(_ wiring.Pending, m *unicast.Message, _ *flush.Batch) bool {
			switch string(m.Body) {
			case "panic":
				panic("no")
			case "exit":
				runtime.Goexit()
			}
			return false
		}}, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		for _, body := range []string{"ok", "ok", "panic", "exit", "ok"} {
			reply, err := m.Request(t.Context(), "node2", "t", []byte(body))
			if remote, _ := errors.AsType[*unicast.RemoteError](err); string(reply) != "ok" && (body == "ok" || remote == nil || !remote.Panic) {
				t.Errorf("%s: got %q, %v; want ok or, after a panic or exit, a RemoteError with Panic", body, reply, err)
			}
		}
		if s := there.Stats(); s.Request.Received != 5 || s.Request.Handled != 3 || s.Handling != 0 {
			t.Errorf("got %+v, want 5 received, 3 handled and none in progress", s)
		}
	})
}

// A message that blocks in Handle does not delay later messages, which go to Start.
func TestBlockedHandleDoesNotDelayStart(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, h, waits := newWorld(), echoing(nil), newBlock()
		answer := h.start
		h.Handler, h.start = waits, func(p wiring.Pending, m *unicast.Message, b *flush.Batch) bool {
			return string(m.Body) != "first" && answer(p, m, b)
		}
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		first, _ := byRequest(t, t.Context(), m, "node2", "first", time.Minute, wiring.CallOptions{})
		<-waits.arrived
		begun := time.Now()
		if _, err := m.Request(t.Context(), "node2", "t", nil); err != nil || time.Since(begun) >= 5*time.Millisecond {
			t.Errorf("got %v after %v, want nil within 5ms", err, time.Since(begun))
		}
		close(waits.release)
		<-first
	})
}

// Messages of a connection beyond Config.InFlight wait until a handler finishes.
func TestStarterRespectsInFlight(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, waits := newWorld(), newBlock()
		there := w.listen(t, "node2", polling(slotted{waits, nil}), unicast.Config{InFlight: 3})
		m := w.listen(t, "node1", nil, unicast.Config{})
		var results []completions
		for range 6 {
			result, _ := byRequest(t, t.Context(), m, "node2", "ok", time.Minute, wiring.CallOptions{})
			results = append(results, result)
		}
		testwait.For(t, "all are sent", func() bool { return len(waits.arrived) >= 3 && m.Stats().InFlight == 6 })
		synctest.Wait()
		if n := there.Stats().Handling; n != 3 {
			t.Errorf("got %d messages being handled, want 3", n)
		}
		close(waits.release)
		for _, result := range results {
			if r := <-result; r.err != nil {
				t.Error(r.err)
			}
		}
	})
}

// A change to the policy or the Mux applies to the very next message, and call options still apply.
func TestStarterRespectsPolicyRoutesAndMiddleware(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, mux, h := newSecured(t), unicast.NewMux(), echoing(nil)
		d := w.node(t, "node2")
		listen(t, d, mux, unicast.Config{HandleTimeout: time.Minute})
		m := w.listen(t, "node1", nil, unicast.Config{})
		expect := func(ctx context.Context, want error, started, handled int64, options ...unicast.CallOption) {
			t.Helper()
			for range 3 {
				if err := m.Send(ctx, "node2", "t", nil, options...); !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
			}
			if s, h := h.started.Swap(0), h.handled.Swap(0); s != started || h != handled {
				t.Errorf("%d started and %d handled, want %d and %d", s, h, started, handled)
			}
		}
		ctx := t.Context()
		mux.Route("t", h)
		expect(ctx, nil, 3, 0)
		expect(ctx, nil, 1, 0, unicast.Key("k"))
		expect(ctx, nil, 3, 0, unicast.TTL(time.Minute))
		expect(within(t), nil, 0, 3) // HandleTimeout expires before the call's deadline
		mux.Unroute("t")
		expect(ctx, unicast.ErrNoListener, 0, 0)
		mux.Route("t", h)
		expect(ctx, nil, 3, 0)

		policy := func(text string) {
			write(t, filepath.Join(d.id.Dir(), pki.FilePolicy), text)
			if _, err := d.id.Reload(); err != nil {
				t.Fatal(err)
			}
		}
		policy("node:* request t\n")
		expect(ctx, unicast.ErrForbidden, 0, 0)
		policy("node:* send t\n")
		expect(ctx, nil, 3, 0)

		var seen atomic.Int64
		mux.Use(func(next unicast.Handler) unicast.Handler {
			return on(func(ctx context.Context, m unicast.Message) ([]byte, error) { seen.Add(1); return next.Handle(ctx, m) })
		})
		if expect(ctx, nil, 0, 3); seen.Load() != 3 {
			t.Errorf("the middleware saw %d messages, want 3", seen.Load())
		}
	})
}
