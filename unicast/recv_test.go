package unicast_test

import (
	"context"
	"errors"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/unicast"
)

// A change to the Mux or the policy applies to the very next message of a busy connection.
func TestCachedRoutesFollowMuxAndPolicy(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, mux := newSecured(t), unicast.NewMux()
		d := w.node(t, "node2")
		there, m := listen(t, d, mux, unicast.Config{}), w.listen(t, "node1", nil, unicast.Config{})
		expect := func(want error) {
			t.Helper()
			for range 3 {
				push(t, m, "t", "")
				if err := m.Send(t.Context(), "node2", "t", nil); !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
			}
			time.Sleep(time.Second)
		}
		mux.Route("t", echo)
		expect(nil)
		mux.Unroute("t")
		expect(unicast.ErrNoListener)
		mux.Route("t", echo)
		expect(nil)
		write(t, filepath.Join(d.id.Dir(), pki.FilePolicy), "node:* request t\n")
		if _, err := d.id.Reload(); err != nil {
			t.Fatal(err)
		}
		if _, err := m.Request(t.Context(), "node2", "t", nil); err != nil { // must not share its cached route with Send
			t.Fatal(err)
		}
		expect(unicast.ErrForbidden)
		want := unicast.KindStats{Received: 12, Handled: 6, NoListener: 3, Forbidden: 3}
		if s := there.Stats(); s.Send != want || s.Push != want {
			t.Errorf("got sends %+v\npushes %+v\nwant %+v for both", s.Send, s.Push, want)
		}
	})
}

// A connection's second call on a topic takes the fast path, and must have the same result as a first call.
func TestCachedAndUncachedRoutesAgree(t *testing.T) {
	for _, body := range []string{"ok", "fail", "busy", "panic", "exit", "large", "wait", "break"} {
		runSimulated(t, body, func(t *testing.T) {
			type result struct {
				reply, err string
				stats      unicast.KindStats
			}
			try := func(firstTopic string) (r result) {
				var p *proxy
				var kept atomic.Value
				w := newWorld()
				there := w.listen(t, "node2", unicast.Borrow(on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
					switch kept.Store(&ctx); string(m.Body) {
					case "fail":
						return nil, errors.New("no")
					case "busy":
						return nil, unicast.ErrBusy
					case "panic":
						panic("no")
					case "exit":
						runtime.Goexit()
					case "large":
						return make([]byte, 9), nil
					case "wait":
						<-ctx.Done()
						time.Sleep(time.Millisecond) // lets the caller give up first
						return nil, ctx.Err()
					case "break":
						p.kill()
						time.Sleep(500 * time.Millisecond) // lets a duplicate arrive
					}
					return m.Body, nil
				})), unicast.Config{MaxMessage: 8})
				p = newProxy(t, w.url("node2", unicast.ServiceRep)[len("tcp://"):])
				w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
				m := w.listen(t, "node1", nil, unicast.Config{Timeout: time.Second})
				if _, err := m.Request(t.Context(), "node2", firstTopic, nil); err != nil {
					t.Fatal(err)
				}
				reply, err := m.Request(t.Context(), "node2", "t", []byte(body))
				if failure, ok := errors.AsType[*unicast.Error](err); ok {
					r.err = failure.Outcome.String() + ": " + failure.Err.Error()
				}
				time.Sleep(100 * time.Millisecond)
				if ctx := *kept.Load().(*context.Context); ctx.Err() == nil || there.Stats().Handling != 0 {
					t.Errorf("after the call: got context error %v and %d running handlers, want a cancelled context and 0", ctx.Err(), there.Stats().Handling)
				}
				r.reply, r.stats = string(reply), there.Stats().Request
				return r
			}
			if slow, fast := try("other"), try("t"); fast != slow {
				t.Errorf("the results differ:\nfast path %+v\nslow path %+v", fast, slow)
			}
		})
	}
}

// A caller that gives up just as a slot is handed to it neither leaks nor duplicates the slot.
func TestSlotsSurviveImpatientCallers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", on(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			<-ctx.Done()
			return nil, nil
		}), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{InFlight: 3})
		var callers sync.WaitGroup
		crowd := func(timeout time.Duration) {
			for range 10 {
				callers.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					m.Send(ctx, "node2", "t", nil)
				})
			}
		}
		for range 30 {
			crowd(50 * time.Millisecond)
			callers.Wait()
		}
		crowd(time.Second)
		time.Sleep(500 * time.Millisecond)
		if n, dials := there.Stats().Handling, m.Stats().Dials; n != 3 || dials != 1 {
			t.Errorf("%d calls in flight after %d dials, want 3 after 1", n, dials)
		}
		callers.Wait()
	})
}

// A policy change applies to the very next push, even within a batch that was read together.
func TestPolicyChangeAppliesWithinBatchOfPushes(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		d := w.node(t, "node2")
		there := listen(t, d, on(func(_ context.Context, m unicast.Message) (_ []byte, err error) {
			if string(m.Body) == "forbid" {
				write(t, filepath.Join(d.id.Dir(), pki.FilePolicy), "node:* send t\n")
				_, err = d.id.Reload()
			}
			time.Sleep(100 * time.Millisecond) // lets the other pushes arrive
			return nil, err
		}), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		push(t, m, "t", "", "", "forbid", "", "", "")
		time.Sleep(time.Second)
		if s := there.Stats().Push; s.Handled != 3 || s.Forbidden != 3 {
			t.Errorf("got %+v, want 3 handled and 3 forbidden", s)
		}
	})
}
