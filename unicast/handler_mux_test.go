package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

// named returns a Handler that replies with name.
func named(name string) unicast.Handler {
	return on(func(context.Context, unicast.Message) ([]byte, error) { return []byte(name), nil })
}

func TestMuxRoutes(t *testing.T) {
	mux := unicast.NewMux()
	for _, pattern := range []string{"orders.create", "orders.*", "orders.eu.*", "ord*", ""} {
		if err := mux.Route(pattern, named(pattern)); err != nil {
			t.Fatal(err)
		}
	}
	ask := func(topic string) (string, error) {
		reply, err := mux.Handle(t.Context(), unicast.Message{Topic: topic})
		return string(reply), err
	}
	for topic, want := range map[string]string{
		"orders.create":    "orders.create",
		"orders.delete":    "orders.*",
		"orders.":          "orders.*",
		"orders.eu.create": "orders.eu.*",
		"orders":           "ord*",
		"":                 "",
	} {
		if got, err := ask(topic); got != want || err != nil {
			t.Errorf("topic %q went to %q, %v; want %q", topic, got, err, want)
		}
	}
	if _, err := ask("invoices"); !errors.Is(err, unicast.ErrNoListener) {
		t.Errorf("topic without a route: %v, want ErrNoListener", err)
	}
	mux.Route("*", named("*"))
	if got, err := ask("invoices"); got != "*" || err != nil {
		t.Errorf("with a catch-all route: got %q, %v; want *", got, err)
	}
	if !mux.Unroute("orders.*") || mux.Unroute("orders.*") || mux.Unroute("a*b") {
		t.Error("Unroute must report true only for a registered pattern")
	}
	if got, _ := ask("orders.delete"); got != "ord*" {
		t.Errorf("after Unroute the topic went to %q, want the next longest prefix", got)
	}
}

func TestMuxRefusesBadRoutes(t *testing.T) {
	mux := unicast.NewMux()
	mux.Route("taken", echo)
	mux.Route("taken.*", echo)
	for pattern, h := range map[string]unicast.Handler{
		"taken": echo, "taken.*": echo, "a*b": echo, "**": echo, "new\nline": echo, "$mine": echo, "nil": nil,
	} {
		if err := mux.Route(pattern, h); err == nil {
			t.Errorf("Route(%q) succeeded, want an error", pattern)
		}
	}
	if err := mux.Route("$mine", echo); !errors.Is(err, unicast.ErrReservedTopic) {
		t.Errorf("reserved topic: got %v, want ErrReservedTopic", err)
	}
}

func TestMuxChangesWhileInUse(t *testing.T) {
	mux := unicast.NewMux()
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 500 {
				mux.Route("a.*", echo)
				reply, err := mux.Handle(t.Context(), unicast.Message{Topic: "a.b", Body: []byte("x")})
				if handled := err == nil && string(reply) == "x"; !handled && !errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("got %q, %v; want the echo or ErrNoListener", reply, err)
					return
				}
				mux.Unroute("a.*")
			}
		})
	}
	wg.Wait()
}

// prefixing returns middleware that prepends s to the reply.
func prefixing(s string) func(unicast.Handler) unicast.Handler {
	return func(next unicast.Handler) unicast.Handler {
		return on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			reply, err := next.Handle(ctx, m)
			return append([]byte(s), reply...), err
		})
	}
}

type wrapping struct{ unicast.Handler }

func (w wrapping) Unwrap() unicast.Handler { return w.Handler }

func TestMiddleware(t *testing.T) {
	mux := unicast.NewMux()
	mux.Route("early", named("!"))
	mux.Use(prefixing("a"), prefixing("b"))
	mux.Route("late", unicast.Borrow(named("!")))
	mux.Use(prefixing("c"))
	mux.RouteStream("logs", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		return s.Send(ctx, []byte("!"))
	}))
	mux.UseStream(func(next unicast.StreamHandler) unicast.StreamHandler {
		return unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
			return errors.Join(s.Send(ctx, []byte("s")), next.HandleStream(ctx, s))
		})
	})
	for _, h := range []unicast.Handler{mux, wrapping{mux}} {
		w := newWorld()
		w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		for _, topic := range []string{"early", "late"} {
			if reply, err := m.Request(within(t), "node2", topic, nil); string(reply) != "abc!" {
				t.Errorf("%T, %s: got %q, %v; want abc!", h, topic, reply, err)
			}
		}
		s, err := m.Stream(within(t), "node2", "logs")
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(s.Reader(within(t))); string(got) != "s!" {
			t.Errorf("%T, stream: got %q, %v; want s!", h, got, err)
		}
		// Behind middleware, a full Inbox still rejects a message instead of accepting it and dropping it later.
		mux.Route("inbox", unicast.NewInbox(1, 0))
		if err := m.Send(within(t), "node2", "inbox", nil, unicast.Accepted); err != nil {
			t.Error(err)
		}
		wantFailure(t, m.Send(within(t), "node2", "inbox", nil, unicast.Accepted), unicast.NotDelivered, unicast.ErrBusy)
		mux.Unroute("inbox")
		wantFailure(t, m.Send(within(t), "node2", "inbox", nil), unicast.NotDelivered, unicast.ErrNoListener)
	}
}

// vacant is a handler whose CheckTopic always reports ErrNoListener.
type vacant struct{}

func (vacant) CheckTopic(string) error { return fmt.Errorf("%w today", unicast.ErrNoListener) }

func (v vacant) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	return nil, v.CheckTopic(m.Topic)
}

func TestNoListenerErrorSuggestsSimilarTopics(t *testing.T) {
	mux := unicast.NewMux()
	for _, pattern := range []string{"orders.new", "invoices.*", "stock.>"} {
		mux.Route(pattern, echo)
	}
	mux.Route("vacant", vacant{})
	mux.RouteStream("logs", unicast.NewMux())
	w := newWorld()
	w.listen(t, "node2", mux, unicast.Config{})
	m := w.listen(t, "node1", echo, unicast.Config{})
	check := func(err error, want string) {
		t.Helper()
		if e := wantFailure(t, err, unicast.NotDelivered, unicast.ErrNoListener); !strings.HasSuffix(e.Err.Error(), want) {
			t.Errorf("%q does not end with %q", e.Err, want)
		}
	}
	for topic, want := range map[string]string{
		"oders.new":       `no listener on topic "oders.new"; did you mean "orders.new"?`,
		"invoice.eu.paid": `did you mean "invoices.*"?`,
		"stock.low":       `the receiver needs "stock.*"`,
		"weather":         `no listener on topic "weather"`,
		"vacant":          "no listener today",
	} {
		check(m.Send(within(t), "node2", topic, nil), want)
		check(m.Send(within(t), "node2", topic, nil, unicast.Accepted), want)
	}
	_, err := m.Stream(within(t), "node2", "log")
	check(err, `did you mean "logs"?`)
}

func TestFuncRejectsForeignWildcards(t *testing.T) {
	mux := unicast.NewMux()
	for pattern, want := range map[string]string{"orders.>": `"orders.*"`, "orders/#": `"orders/*"`, "a/+/b": `"a/*"`, ">": `"*"`} {
		if err := mux.Func(pattern, echo.Handle); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: got %v, want an error ending in %s", pattern, err, want)
		}
	}
	if err := errors.Join(mux.Func("lang.c++", echo.Handle), mux.Func("#general", echo.Handle)); err != nil {
		t.Error(err)
	}
	if mux.Func("nil", nil) == nil {
		t.Error("a nil function was registered")
	}
}

func TestForeignWildcardIsReportedThroughAWrapper(t *testing.T) {
	simulated(t, func(t *testing.T) {
		mux := unicast.NewMux()
		if err := mux.Route("orders.>", echo); err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		m := newWorld().listen(t, "node1", wrapping{mux}, unicast.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		m.Close()
		if !strings.Contains(log.String(), "route is matched literally") {
			t.Errorf("the log has no warning: %q", log.String())
		}
	})
}
