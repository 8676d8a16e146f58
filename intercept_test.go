package parley_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// lineLog collects lines from several goroutines.
type lineLog struct {
	mu    sync.Mutex
	lines []string
}

func (n *lineLog) add(format string, args ...any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lines = append(n.lines, fmt.Sprintf(format, args...))
}

// want checks that the log has exactly these lines, in any order.
func (n *lineLog) want(t *testing.T, lines ...string) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	slices.Sort(n.lines)
	slices.Sort(lines)
	if !slices.Equal(n.lines, lines) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(n.lines, "\n"), strings.Join(lines, "\n"))
	}
}

// startReceiver starts node "a" in group "all". It records the headers of every message that the node receives.
func startReceiver(t *testing.T, c *parleytest.Cluster) *lineLog {
	arrived := new(lineLog)
	mux := parley.NewMux()
	parley.Receive(mux, "t", func(_ context.Context, m parley.Message, _ any) error {
		arrived.add("%s/%s", m.Headers.Get("op"), m.Headers.Get("user"))
		return nil
	})
	must(t, mux.RouteStream("t", parley.StreamHandlerFunc(func(_ context.Context, s *parley.Stream) error {
		arrived.add("%s/%s", s.Headers().Get("op"), s.Headers().Get("user"))
		return nil
	})))
	a := c.Start(parley.Config{Name: "a", Handler: mux})
	must(t, a.Enter("all"))
	_, err := parley.Subscribe(a, "t", func(_ context.Context, m parley.Published, _ any) error {
		arrived.add("%s/%s", m.Headers.Get("op"), m.Headers.Get("user"))
		return nil
	})
	must(t, err)
	return arrived
}

func TestInterceptSeesEachCallOnce(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		arrived := startReceiver(t, c)
		var seen lineLog
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(),
			Intercept: func(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
				seen.add("%s to %q on %s", call.Op, call.To, call.Topic)
				call.Headers.Set("op", call.Op)
				return next(ctx)
			}})
		c.Converge()
		headers, err := parley.NewHeaders("user", "ann")
		must(t, err)
		for call, err := range callsWithTopic(parley.WithHeaders(t.Context(), headers), b, "t") {
			if err != nil {
				t.Errorf("%s: %v", call, err)
			}
		}
		must(t, errorOf(b.Mail.Ping(t.Context(), "a")))
		time.Sleep(time.Minute)
		seen.want(t, `send to "a" on t`, `request to "a" on t`, `push to "a" on t`, `stream to "a" on t`, `put to "a" on t`,
			`broadcast to "" on t`, `broadcast to "@all" on t`, `gossip to "" on t`, `publish to "" on t`)
		arrived.want(t, "send/ann", "request/ann", "push/ann", "stream/ann", "put/ann", "broadcast/ann", "broadcast/ann", "/", "publish/ann")
	})
}

func TestInterceptSeesFastPathCalls(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		acceptAll := parley.HandlerFunc(func(context.Context, parley.Message) ([]byte, error) { return nil, nil })
		c.Start(parley.Config{Name: "a", Handler: acceptAll})
		bytes := 0
		b := c.Start(parley.Config{Name: "b", Intercept: func(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
			bytes += call.Size
			return next(ctx)
		}})
		for range 5 {
			must(t, b.Mail.Send(t.Context(), "a", "t", []byte("1")))
			must(t, b.Mail.Push(t.Context(), "a", "t", []byte("1")))
			must(t, errorOf(b.Mail.RequestInto(t.Context(), "a", "t", []byte("1"), nil)))
		}
		if bytes != 15 {
			t.Errorf("the interceptor saw %d bytes, want 15", bytes)
		}
	})
}

func TestInterceptCanRejectCalls(t *testing.T) {
	for _, reason := range []error{errors.New("over budget"), nil} {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			arrived := startReceiver(t, c)
			var late func(context.Context) error
			b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(),
				Intercept: func(_ context.Context, _ *parley.Call, next func(context.Context) error) error {
					late = next
					return reason
				}})
			c.Converge()
			calls := callsWithTopic(t.Context(), b, "t")
			delete(calls, "Subscribe")
			for call, err := range calls {
				if err == nil || !strings.Contains(err.Error(), "rejected by Config.Intercept") || reason != nil && !errors.Is(err, reason) {
					t.Errorf("%s: got %v, want a rejection by Config.Intercept", call, err)
				}
			}
			if failure, ok := calls["Send"].(*parley.Error); !ok || failure.Outcome != parley.NotDelivered {
				t.Errorf("Send: got %v, want NotDelivered", calls["Send"])
			}
			if late(t.Context()) == nil {
				t.Error("next succeeded after its call was rejected")
			}
			time.Sleep(time.Minute)
			arrived.want(t)
		})
	}
}

func TestInterceptCannotFalsifyAnOutcome(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		arrived := startReceiver(t, c)
		b := c.Start(parley.Config{Name: "b", Intercept: func(ctx context.Context, _ *parley.Call, next func(context.Context) error) error {
			if next(ctx) != nil {
				return nil
			}
			return next(ctx)
		}})
		must(t, parley.Send(t.Context(), b, "a", "t", nil))
		arrived.want(t, "/")
		if err := parley.Send(t.Context(), b, "a", "unrouted", nil); !errors.Is(err, parley.ErrNoListener) {
			t.Error(err)
		}
	})
}

func TestMiddlewareWrapsSubscriptions(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		var arrived lineLog
		subscribe := func(pattern string, opts ...parley.SubscribeOption) {
			s, err := parley.Subscribe(a, pattern, func(_ context.Context, m parley.Published, _ any) error {
				arrived.add("%s kept=%v", m.Topic, m.Kept)
				return nil
			}, opts...)
			must(t, err)
			must(t, s.Known(t.Context()))
		}
		mark := func(name string) func(parley.Handler) parley.Handler {
			return func(next parley.Handler) parley.Handler {
				return parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
					switch m.Topic {
					case "early.rejected":
						return nil, errors.New("not for this node")
					case "early.unrelated":
						return next.Handle(context.Background(), m)
					}
					m.Topic += " " + name + m.Group
					return next.Handle(ctx, m)
				})
			}
		}
		publish := func(topic string, option parley.PublishOption) error {
			return errorOf(parley.Publish(t.Context(), b, topic, 1, option))
		}

		subscribe("early.*")
		a.Topics.Use(mark("first"))
		a.Topics.Use(mark("second"))
		must(t, publish("kept", parley.Keep))
		subscribe("kept")
		subscribe("job", parley.InGroup("workers"))
		must(t, publish("early.one", parley.Acked))
		must(t, publish("job", parley.Acked))
		for topic, want := range map[string]string{"early.rejected": "not for this node", "early.unrelated": "unrelated context"} {
			if err := publish(topic, parley.Acked); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", topic, err, want)
			}
		}
		time.Sleep(time.Second)
		arrived.want(t, "early.one first second kept=false", "kept first second kept=true", "job first@workers second@workers kept=false")
	})
}

func TestEveryCallCarriesATokenAndATrace(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		arrived := startReceiver(t, c)
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(),
			Intercept: func(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
				call.Headers.Set("op", "traced")
				return next(ctx)
			}})
		c.Converge()
		send := func(token string) map[string]error {
			headers, err := parley.NewHeaders("user", token)
			must(t, err)
			ctx := parley.WithHeaders(t.Context(), headers)
			errs := map[string]error{"group": parley.Send(ctx, b, "@all", "t", 0)}
			for call, err := range callsWithTopic(ctx, b, "t") {
				if call != "BestEffort" && call != "Subscribe" {
					errs[call] = err
				}
			}
			return errs
		}
		fits := strings.Repeat("x", 8<<10-len("user"+"op"+"traced"))
		for call, err := range send(fits) {
			if err != nil {
				t.Errorf("%s: %v", call, err)
			}
		}
		for call, err := range send(fits + "x") {
			if err == nil || !strings.Contains(err.Error(), "the limit is 8192 bytes") || strings.Contains(err.Error(), "xxx") {
				t.Errorf("%s with a header that does not fit: got %v, want the limit and no value", call, err)
			}
		}
		time.Sleep(time.Minute)
		arrived.want(t, append(slices.Repeat([]string{"traced/" + fits}, 9), "/", "/")...)
	})
}
