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

// with gives each call of a story the options that next returns.
func with(next func() wiring.CallOptions, play func(*scene) completions) func(*scene) completions {
	return func(s *scene) completions {
		plain := s.way
		s.way = func(t testing.TB, ctx context.Context, m *unicast.Messenger, to, body string, timeout time.Duration, _ wiring.CallOptions) (completions, func()) {
			return plain(t, ctx, m, to, body, timeout, next())
		}
		return play(s)
	}
}

func always(o wiring.CallOptions) func() wiring.CallOptions {
	return func() wiring.CallOptions { return o }
}

func TestStartWithOptionsEndsAlike(t *testing.T) {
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
		for _, story := range stories {
			t.Run(to+" "+story.name, func(t *testing.T) { compareWays(t, to, story.want, with(all, story.play)) })
		}
	}
}

func TestStartedCallExpiresOnlyInLine(t *testing.T) {
	const ttl = 1010 * time.Millisecond // between two sweeps
	options := always(wiring.CallOptions{TTL: ttl})
	for _, to := range []string{"w1", "@workers"} {
		compareWays(t, to, "time to live", with(options, func(s *scene) completions {
			result, _ := s.behind(time.Minute)
			time.Sleep(ttl + time.Millisecond)
			if len(result) == 0 {
				s.t.Error("it waits beyond its time to live")
			}
			return result
		}))
		compareWays(t, to, `"wait"`, with(options, func(s *scene) completions {
			result, _ := s.hold()
			time.Sleep(2 * ttl)
			close(s.let)
			return result
		}))
	}
}

func TestStartedIdempotentCallFindsTheNextInstance(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		compareWays(t, to, `"wait"`, with(always(wiring.CallOptions{Idempotent: true}), func(s *scene) completions {
			result, _ := s.hold()
			s.proxy.pause()
			go s.there.Close() // it waits for the next poll of a Starter, which must not give the sender time for a retry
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
		compareWays(t, "w1", c.want, with(key, func(s *scene) completions {
			<-answered(c.first)(s)
			return answered(c.second)(s)
		}))
	}
	compareWays(t, "w1", `"wait"`, with(key, func(s *scene) completions {
		s.hold()
		result, _ := s.call("wait")
		testwait.For(s.t, "the repeat waits", func() bool { return s.there.Stats().Request.Duplicates == 1 })
		close(s.let)
		return result
	}))
}

func TestReplyUnderAKeyIsCopied(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", &starter{slotted: slotted{echo, nil}, start: func(p *unicast.Pending, _ *unicast.Message, b *flush.Batch) bool {
			reply := []byte("ok")
			p.Finish(reply, nil, b)
			clear(reply)
			return true
		}}, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		for _, key := range []string{"", "k", "k"} {
			if reply, err := m.Request(t.Context(), "node2", "t", []byte("ok"), unicast.Key(key)); string(reply) != "ok" {
				t.Errorf("%q, %v", reply, err)
			}
		}
	})
}
