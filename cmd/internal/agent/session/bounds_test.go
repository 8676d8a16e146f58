package session_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// The tests in this file use a fake agent and simulated time, so they can detect that a session blocks.

type deliverFunc func(context.Context, api.Delivery) (api.Result, error)

type fakeAgent struct {
	session.Agent
	deliver deliverFunc
}

func (a fakeAgent) Deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	return a.deliver(ctx, d)
}

func (fakeAgent) Self() (name, instance string) { return "a", "1" }

func (fakeAgent) SharedOutbox() string { return "" }

func (fakeAgent) LinkIsFull(node string) bool { return node == "far" }

const fakeWindow = 64 << 10

// serveFake serves a session over an unbuffered connection. end closes the session and returns its log.
func serveFake(t *testing.T, deliver deliverFunc) (p *peer, end func() string) {
	return serveFakeWith(t, hello, deliver, func(*session.Config) {})
}

// serveFakeWith is like serveFake, with a custom hello frame and Config.
func serveFakeWith(t *testing.T, hello string, deliver deliverFunc, change func(*session.Config)) (p *peer, end func() string) {
	ours, theirs := net.Pipe()
	var log strings.Builder
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		cfg := session.Config{
			Agent: fakeAgent{deliver: deliver}, Log: slog.New(slog.NewTextHandler(&log, nil)),
			Rights: rights.Program, Calls: 100, Window: fakeWindow, Timeout: time.Hour, Detached: context.Background(),
			Lost:  func(int) {},
			Check: func(*api.Delivery, time.Duration) error { return nil },
			Fault: func(err error, _ bool, _ string) *api.Fault {
				if f, ok := errors.AsType[*api.Fault](err); ok {
					return f
				}
				return api.NewFault(api.CodeInternal, "", err.Error(), err)
			},
		}
		change(&cfg)
		session.Serve(context.Background(), session.NewSocketConn(theirs, nil), cfg)
	}()
	p = newPeer(t, ours, ours)
	p.send("%s", hello)
	p.expect(frame.TypeWelcome)
	end = func() string {
		ours.Close()
		<-ended
		return log.String()
	}
	t.Cleanup(func() { end() })
	return p, end
}

// stuckAt returns a deliverFunc that blocks messages for node until release is closed, and delivers all others
// immediately.
func stuckAt(node string, release chan struct{}) deliverFunc {
	return func(_ context.Context, d api.Delivery) (api.Result, error) {
		if d.Node == node {
			<-release
		}
		return api.Result{}, nil
	}
}

// flood writes a line repeatedly, and returns how many bytes the session read before it blocked.
func (p *peer) flood(line string) (taken int64) {
	var count atomic.Int64
	p.conn.SetWriteDeadline(time.Time{})
	go func() {
		for count.Load() < 100<<20 {
			n, err := p.conn.Write([]byte(line + "\n"))
			if count.Add(int64(n)); err != nil {
				return
			}
		}
	}()
	synctest.Wait()
	return count.Load()
}

func TestQuietMessagesAreHeldBackByTheWindow(t *testing.T) {
	for _, fields := range []string{`"type":"publish","topic":"t"`, `"type":"push"`} {
		synctest.Test(t, func(t *testing.T) {
			release := make(chan struct{})
			defer close(release)
			p, _ := serveFake(t, stuckAt("", release))
			defer p.conn.Close()
			if taken := p.flood(`{` + fields + `,"body":"` + strings.Repeat("x", 1000) + `"}`); taken > 2*fakeWindow {
				t.Errorf("%s: the session read %d bytes, want at most twice the window", fields, taken)
			}
		})
	}
}

func TestClientThatDoesNotReadIsNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := serveFake(t, nil)
		line := `{"type":"wrong","ref":"` + strings.Repeat("r", 128) + `"}`
		if taken := p.flood(strings.Repeat(line+"\n", 100)); taken > 8<<20 {
			t.Errorf("the session read %d bytes, want at most 8 MiB", taken)
		}
	})
}

func TestUnreadRepliesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		reply := make([]byte, api.MaxMessage)
		p, _ := serveFake(t, func(context.Context, api.Delivery) (api.Result, error) {
			<-release
			return api.Result{Reply: reply}, nil
		})
		for i := range uint64(70) {
			p.call(i, api.KindRequest, "n", "t", nil)
		}
		close(release)
		synctest.Wait()
		if got := p.countReplies(70); got != 64 {
			t.Errorf("got %d replies, want 64", got)
		}
	})
}

func TestCallsBeyondTheByteWindowAreBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		p, _ := serveFake(t, stuckAt("n", release))
		p.call(1, api.KindSend, "n", "t", make([]byte, fakeWindow))
		p.call(2, api.KindSend, "n", "t", []byte("x"))
		p.expectFault(api.CodeBusy, api.NotDelivered)
		close(release)
		p.expect(frame.TypeResult)
		p.call(3, api.KindSend, "n", "t", make([]byte, fakeWindow))
		p.expect(frame.TypeResult)
	})
}

func TestSlowNodeBlocksOnlyItsLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		p, _ := serveFake(t, stuckAt("slow", release))
		p.send(`{"type":"push","node":"slow"}`)
		p.send(`{"type":"flush","ref":"flush"}`)
		p.send(`{"type":"push","ref":"hasty","node":"slow","timeout":"1s"}`)
		p.send(`{"type":"push","ref":"unwanted","node":"slow"}`)
		p.send(`{"type":"push","ref":"other","node":"quick"}`)
		refs := []frame.Ref{p.expect(frame.TypeResult).Ref}
		p.send(`{"type":"cancel","ref":"unwanted"}`)
		refs = append(refs, p.expectFault(api.CodeCanceled, api.NotDelivered).Ref, p.expectFault(api.CodeTimeout, api.NotDelivered).Ref)
		close(release)
		refs = append(refs, p.expect(frame.TypeResult).Ref)
		if got, want := fmt.Sprint(refs), `["other" "unwanted" "hasty" "flush"]`; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestQuietPushesOfAStuckLaneShareTheirWait(t *testing.T) {
	const pushes, timeout = 100, 5 * time.Second
	synctest.Test(t, func(t *testing.T) {
		var isStuck atomic.Bool
		p, _ := serveFake(t, func(ctx context.Context, _ api.Delivery) (api.Result, error) {
			if isStuck.Load() {
				<-ctx.Done()
			} else {
				time.Sleep(timeout - time.Second)
			}
			if ctx.Err() != nil {
				return api.Result{}, api.NewFault(api.CodeTimeout, api.NotDelivered, "no room", nil)
			}
			return api.Result{}, nil
		})
		send := func(n int) {
			p.send("%s"+`{"type":"flush","ref":1}`, strings.Repeat(`{"type":"push","node":"n","timeout":"5s"}`+"\n", n))
		}
		isStuck.Store(true)
		send(pushes)
		start := time.Now()
		for range pushes {
			p.expectFault(api.CodeTimeout, api.NotDelivered)
		}
		p.expect(frame.TypeResult)
		if took := time.Since(start); took != timeout {
			t.Errorf("the pushes failed after %v, want %v", took, timeout)
		}

		// In a lane that makes progress, each push gets its full timeout.
		isStuck.Store(false)
		send(3)
		p.expect(frame.TypeResult)
	})
}

func TestQuietPushWaitsWhileItsLinkMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasCapacity := time.After(time.Minute)
		p, _ := serveFake(t, func(ctx context.Context, _ api.Delivery) (api.Result, error) {
			select {
			case <-hasCapacity:
				return api.Result{}, nil
			case <-ctx.Done():
				return api.Result{}, api.NewFault(api.CodeBusy, api.NotDelivered, "no room", nil)
			}
		})
		p.send(`{"type":"push","node":"far","timeout":"7s"}`)
		p.send(`{"type":"push","node":"stuck","timeout":"7s"}`)
		p.send(`{"type":"flush","ref":1}`)
		if got := p.expectFault(api.CodeBusy, api.NotDelivered); got.Number != 2 {
			t.Errorf("got %+v, want a fault for push 2", got)
		}
		p.conn.SetReadDeadline(time.Time{})
		var got frame.FromAgent
		if err := p.frames.ReadAgent(&got); err != nil || got.Type != frame.TypeResult {
			t.Errorf("got %+v, %v; want the flush result", got, err)
		}
	})
}

// Rejecting the flush as NOT DELIVERED would misreport the messages before it.
func TestStoppingSessionAnswersAFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release, closing := make(chan struct{}), make(chan struct{})
		p, _ := serveFakeWith(t, hello, stuckAt("slow", release), func(c *session.Config) { c.Closing = closing })
		p.send(`{"type":"push","node":"slow"}`)
		synctest.Wait()
		close(closing)
		synctest.Wait()
		p.send(`{"type":"flush","ref":1}`)
		synctest.Wait()
		close(release)
		p.expect(frame.TypeResult)
	})
}

func TestLossAfterTheClientHasGoneIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, end := serveFake(t, func(context.Context, api.Delivery) (api.Result, error) {
			time.Sleep(time.Second)
			return api.Result{}, errors.New("no way")
		})
		p.send(`{"type":"push","node":"n"}` + "\n" + `{"type":"publish","topic":"t"}`)
		if log := end(); !strings.Contains(log, `messages=2 err="no way"`) {
			t.Errorf("got log %q, want 2 lost messages", log)
		}
	})
}

func TestPanicFailsOnlyItsCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := serveFake(t, func(context.Context, api.Delivery) (api.Result, error) { panic("a bug") })
		p.call(1, api.KindSend, "n", "t", nil)
		p.expectFault(api.CodeInternal, "")
		p.sync()
	})
}

func TestFlushOfOneLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := serveFake(t, func(_ context.Context, d api.Delivery) (api.Result, error) {
			time.Sleep(map[string]time.Duration{"quick": time.Second, "": 2 * time.Second, "slow": 3 * time.Second}[d.Node])
			return api.Result{}, nil
		})
		p.send(`{"type":"push","node":"slow"}`)
		p.send(`{"type":"push","node":"quick"}`)
		p.send(`{"type":"publish","topic":"t"}`)
		start := time.Now()
		for seconds, lane := range []string{`"push","node":"idle"`, `"push","node":"quick"`, `"publish"`, `"push","node":"slow"`} {
			p.send(`{"type":"flush","ref":1,"kind":%s}`, lane)
			p.expect(frame.TypeResult)
			if took := time.Since(start); took != time.Duration(seconds)*time.Second {
				t.Errorf("%s: flushed after %v, want %ds", lane, took, seconds)
			}
		}
		p.send(`{"type":"flush","ref":1,"node":"slow"}`)
		p.expectFault(api.CodeUsage, "")
	})
}

// The reader reuses its buffer for the next frame.
func TestWaitingMessageKeepsItsBody(t *testing.T) {
	for _, fields := range []string{`"type":"send","ref":1`, `"type":"push"`} {
		synctest.Test(t, func(t *testing.T) {
			p, _ := serveFake(t, func(_ context.Context, d api.Delivery) (api.Result, error) {
				time.Sleep(time.Second)
				if string(d.Body) != d.Node {
					t.Errorf("%s: the message for %s has the body %q", fields, d.Node, d.Body)
				}
				return api.Result{}, nil
			})
			for _, node := range []string{"one", "two"} {
				p.send(`{%s,"node":%q,"size":3}`+"\n%[2]s", fields, node)
			}
		})
	}
}

func TestOutboxCallOutlivesItsConnectionButSendDoesNot(t *testing.T) {
	for kind, want := range map[string]error{api.KindOutbox: nil, api.KindSend: context.Canceled} {
		synctest.Test(t, func(t *testing.T) {
			got := errors.New("it has not begun")
			p, end := serveFake(t, func(ctx context.Context, _ api.Delivery) (api.Result, error) {
				time.Sleep(time.Second)
				got = ctx.Err()
				return api.Result{}, got
			})
			p.call(1, kind, "n", "t", nil)
			end()
			if got != want {
				t.Errorf("%s: got %v, want %v", kind, got, want)
			}
		})
	}
}
