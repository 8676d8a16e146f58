package unicast_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// with makes each call of a scenario use the options that next returns.
func with(next func() wiring.CallOptions, play func(*scene) completions) func(*scene) completions {
	return func(s *scene) completions {
		plain := s.request
		s.request = func(t testing.TB, ctx context.Context, m *unicast.Messenger, to, body string, timeout time.Duration, _ wiring.CallOptions) (completions, func()) {
			return plain(t, ctx, m, to, body, timeout, next())
		}
		return play(s)
	}
}

func always(o wiring.CallOptions) func() wiring.CallOptions {
	return func() wiring.CallOptions { return o }
}

func TestFastAndSlowPathsAgreeWithOptions(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		calls := 0
		all := func() wiring.CallOptions {
			calls++
			o := wiring.CallOptions{TTL: 30 * time.Second, Idempotent: true}
			if to == "w1" {
				o.Key = fmt.Sprint(calls)
			}
			return o
		}
		for _, scenario := range scenarios {
			t.Run(to+" "+scenario.name, func(t *testing.T) { comparePaths(t, to, scenario.want, with(all, scenario.play)) })
		}
	}
}

func TestStartedCallExpiresOnlyWhileQueued(t *testing.T) {
	const ttl = 1010 * time.Millisecond // between two sweeps
	options := always(wiring.CallOptions{TTL: ttl})
	for _, to := range []string{"w1", "@workers"} {
		comparePaths(t, to, "time to live", with(options, func(s *scene) completions {
			result, _ := s.startQueued(time.Minute)
			time.Sleep(ttl + time.Millisecond)
			if len(result) == 0 {
				s.t.Error("the call is still queued after its TTL")
			}
			return result
		}))
		comparePaths(t, to, `"wait"`, with(options, func(s *scene) completions {
			result, _ := s.startBlocked()
			time.Sleep(2 * ttl)
			close(s.release)
			return result
		}))
	}
}

func TestStartedIdempotentCallFindsTheNextInstance(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		comparePaths(t, to, `"wait"`, with(always(wiring.CallOptions{Idempotent: true}), func(s *scene) completions {
			result, _ := s.startBlocked()
			s.proxy.pause()
			go s.receiver.Close() // Close waits for the Starter's next poll, which must not give the sender time to retry
			synctest.Wait()
			listen(s.t, grouped{s.w.node("w1")}, echo, unicast.Config{})
			synctest.Wait()
			s.proxy.resume()
			return result
		}))
	}
}

func TestStartedKeyIsHandledOnce(t *testing.T) {
	key := always(wiring.CallOptions{Key: "k"})
	for _, c := range []struct{ first, second, want string }{
		{"ok", "ok", `"ok"`},
		{"fail", "fail", "handler failed"},
		{"ok", "other", "which was handled"},
		{"busy", "other", `"other"`},
	} {
		comparePaths(t, "w1", c.want, with(key, func(s *scene) completions {
			<-answered(c.first)(s)
			return answered(c.second)(s)
		}))
	}
	comparePaths(t, "w1", `"wait"`, with(key, func(s *scene) completions {
		s.startBlocked()
		result, _ := s.call("wait")
		testwait.For(s.t, "the repeat waits", func() bool { return s.receiver.Stats().Request.Duplicates == 1 })
		close(s.release)
		return result
	}))
}

func TestReplyUnderAKeyIsCopied(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", &starter{slotted: slotted{echo, nil}, start: func(p wiring.Pending, _ *unicast.Message, b *flush.Batch) bool {
			reply := []byte("ok")
			p.Finish(reply, nil, b)
			clear(reply)
			return true
		}}, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		for _, key := range []string{"opens the connection", "k", "k"} {
			if reply, err := m.Request(t.Context(), "node2", "t", []byte("ok"), unicast.Key(key)); string(reply) != "ok" {
				t.Errorf("got %q, %v; want ok", reply, err)
			}
		}
	})
}
