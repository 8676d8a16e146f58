package parley_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	report "github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// simulate runs f in a synctest bubble, which also detects leaked goroutines.
func simulate(t *testing.T, f func(*testing.T, *parleytest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { f(t, parleytest.New(t)) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open starts a node that has not joined.
func open(t *testing.T, cfg parley.Config) *parley.Node {
	t.Helper()
	n, err := parley.Start(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, n.Close()) })
	return n
}

func status(viewer *parley.Node, name string) cluster.Status {
	m, _ := viewer.Cluster.Member(name)
	return m.Status
}

// This includes members that keep dialing the address of an earlier instance.
func TestInvisibleUntilJoin(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a"})
		c.Start(parley.Config{Name: "b"})
		c.Kill("b")
		b := open(t, c.Config(parley.Config{Name: "b"}))
		time.Sleep(2 * time.Minute)
		if got := status(a, "b"); got != cluster.Failed {
			t.Fatalf("b is %s before it joined", got)
		}
		must(t, b.Join(t.Context()))
		_, err := a.Mail.Ping(t.Context(), "b")
		must(t, err)
	})
}

func TestSeedMayStartLater(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		seed := c.Config(parley.Config{Name: "seed"})
		a := c.Start(parley.Config{Name: "a"})
		must(t, open(t, seed).Join(t.Context()))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must(t, a.Cluster.WaitForNode(ctx, "seed"))
	})
}

func TestFailedStartLeavesNothingOpen(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		cfg := c.Config(parley.Config{Name: "a", DataDir: t.TempDir(), Handler: unicast.NewMux()})
		obstacle := filepath.Join(cfg.DataDir, "outbox")
		must(t, os.WriteFile(obstacle, nil, 0o600))
		_, err := parley.Start(cfg)
		if e, ok := errors.AsType[*parley.StartError](err); !ok || e.Part != parley.PartOutbox {
			t.Fatal(err)
		}
		must(t, os.Remove(obstacle))
		open(t, cfg) // reuses the port and the inbox
	})
}

func TestHandlerGetsBroadcasts(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		got := make(chan unicast.Message, 1)
		a := c.Start(parley.Config{Name: "a"})
		c.Start(parley.Config{Name: "b", Handler: unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			got <- m
			return nil, nil
		})})
		_, err := a.Broadcast.Reliable(t.Context(), "news", []byte("noon"))
		must(t, err)
		if m := <-got; m.Kind != codec.KindBroadcast || m.From != "a" || m.Topic != "news" || string(m.Body) != "noon" {
			t.Errorf("got %+v, want the broadcast noon from a on news", m)
		}
	})
}

func TestDurableMessageWaitsForItsRoute(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := unicast.NewMux()
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir(), Outbox: outbox.Config{MaxAttempts: 2}})
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(), Handler: mux})
		_, err := a.Outbox.Put(t.Context(), "b", "order", []byte(`"tea"`), outbox.Options{})
		must(t, err)
		time.Sleep(30 * time.Second)
		if s := a.Outbox.Stats(); s.Pending != 1 {
			t.Fatalf("without a route: got %+v, want 1 pending", s)
		}
		ids := make(chan codec.ID, 2)
		parley.Handle(mux, "order", func(ctx context.Context, m unicast.Message, item string) (any, error) {
			if ids <- m.ID; len(ids) == 1 {
				return nil, errors.New("once more")
			}
			return nil, parley.Durable(ctx).Put("orders", []byte("last"), []byte(item))
		})
		must(t, a.Outbox.Flush(t.Context()))
		if first, second := <-ids, <-ids; first != second {
			t.Errorf("the two attempts have the IDs %v and %v, want the same", first, second)
		}
		must(t, b.Inbox.View(func(tx *outbox.Tx) error {
			if got := tx.Get("orders", []byte("last")); string(got) != "tea" {
				t.Errorf("stored %q, want tea", got)
			}
			return nil
		}))
	})
}

func TestTypedMessages(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := unicast.NewMux()
		parley.Handle(mux, "price", func(_ context.Context, _ unicast.Message, item string) (int, error) {
			if item != "tea" {
				return 0, &unicast.Failure{Code: "not_found", Text: "no " + item}
			}
			return 3, nil
		})
		a := c.Start(parley.Config{Name: "a"})
		c.Start(parley.Config{Name: "b", Handler: mux})
		if price, err := parley.Ask[int](t.Context(), a, "b", "price", "tea"); err != nil || price != 3 {
			t.Errorf("got %d, %v; want 3", price, err)
		}
		for _, tt := range []struct {
			req        any
			outcome    unicast.Outcome
			code, text string
		}{
			{"rum", unicast.HandlerFailed, "not_found", "no rum"},
			{17, unicast.HandlerFailed, parley.CodeBadRequest, "expects a value of type string"},
			{"tea", unicast.HandlerFailed, "", "not a bool"},
			{func() {}, unicast.NotDelivered, "", "func()"},
		} {
			_, err := parley.Ask[bool](t.Context(), a, "b", "price", tt.req)
			code := ""
			if f, ok := errors.AsType[*unicast.Failure](err); ok {
				code = f.Code
			}
			if e, ok := errors.AsType[*unicast.Error](err); !ok || e.Outcome != tt.outcome || code != tt.code || !strings.Contains(e.Error(), tt.text) {
				t.Errorf("%T: got %v with code %q, want %+v", tt.req, err, code, tt)
			}
		}
	})
}

// A container with a read-only file system has no temporary directory.
func TestStartWithoutTemporaryDirectory(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	t.Setenv("TMPDIR", missing)
	t.Setenv("TMP", missing)
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		if n := c.Start(parley.Config{Name: "a", Handler: unicast.NewMux()}); n.Inbox != nil {
			t.Error("the node has an inbox")
		}
		invalid := c.Config(parley.Config{Name: "b", Handler: unicast.NewMux()})
		invalid.Inbox.MaxWaiting = -1
		_, err := parley.Start(invalid)
		if e, ok := errors.AsType[*parley.StartError](err); !ok || e.Part != parley.PartInbox {
			t.Errorf("with an invalid Config.Inbox: got %v, want a StartError for the inbox", err)
		}
	})
}

// blockedHandler blocks each line until resume is closed. A blocked writer would hold the lock of a slog.TextHandler,
// which stops simulated time.
type blockedHandler struct{ resume chan struct{} }

func (blockedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h blockedHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h blockedHandler) WithGroup(string) slog.Handler          { return h }

func (h blockedHandler) Handle(context.Context, slog.Record) error {
	<-h.resume
	return nil
}

func TestBlockedLoggerBlocksNoNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		blocked := blockedHandler{make(chan struct{})}
		defer close(blocked.resume)
		mux := unicast.NewMux()
		must(t, mux.Route("*", unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { panic(io.EOF) })))
		a := c.Start(parley.Config{Name: "a", Logger: slog.New(blocked)})
		b := c.Start(parley.Config{Name: "b", Logger: slog.New(blocked), Handler: mux})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if err := a.Mail.Send(ctx, "b", "t", nil); errors.Is(err, context.DeadlineExceeded) || err == nil || !strings.Contains(err.Error(), "panic") {
			t.Errorf("got %v, want the handler's panic, which its node logs", err)
		}
		must(t, b.Shutdown(ctx))
		must(t, a.Close())
		must(t, ctx.Err())
	})
}

func TestStatsCountOnlyUserMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), parleytest.New(t)
		handler := unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(), Handler: handler})
		c.Converge()
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		var before uint64
		counts := func(what string, want uint64) {
			t.Helper()
			time.Sleep(time.Minute)
			from, to := a.Mail.Stats(), b.Mail.Stats()
			sent, handled := from.Send.Sent+from.Request.Sent, to.Send.Handled+to.Request.Handled
			if back := to.Send.Sent + to.Request.Sent; sent != before+want || handled != sent || back != 0 {
				t.Errorf("after %s: %d sent, %d handled and %d sent back; want %d, %[5]d and 0", what, sent, handled, back, before+want)
			}
			before = sent
		}
		ignore := func(context.Context, pubsub.Message) error { return nil }

		check(nil, b.Cluster.Enter("g"))
		check(b.Topics.Subscribe("news", ignore))
		check(a.Topics.Publish(ctx, "unwanted", nil))
		check(b.Topics.Subscribe("work", ignore, pubsub.Group("workers")))
		check(friend.Of(a).Status().Ask(ctx, "b", report.Query{}))
		check(a.Mail.GroupStatsOf(ctx, "b"))
		counts("internal calls", 0)

		check(a.Topics.Publish(ctx, "news", nil))
		counts("a publish", 1)
		check(a.Topics.Publish(ctx, "work", nil))
		counts("a publish to a group", 1)
		check(a.Broadcast.Reliable(ctx, "t", nil))
		counts("a reliable broadcast", 1)
		check(a.Outbox.Put(ctx, "b", "t", nil, outbox.Options{}))
		counts("a stored message", 1)
		check(a.Outbox.Put(ctx, "@g", "t", nil, outbox.Options{}))
		counts("a job", 1)
	})
}

func TestMissingListenerIsAFaultOnlyForASingleReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, f := t.Context(), startFleet(t, "web1")
		db := f.Start(parley.Config{Name: "db", Handler: parley.NewMux()})
		f.Converge()
		expect := func(what string, err error, wantFaults int) {
			t.Helper()
			if !errors.Is(err, parley.ErrNoListener) {
				t.Errorf("%s: got %v, want ErrNoListener", what, err)
			}
			for _, n := range []*parley.Node{f.asker, db} {
				failed := slices.DeleteFunc(friend.Of(n).Status().Flows(), func(flow report.Flow) bool { return flow.Outcome == "ok" })
				if len(failed) != wantFaults {
					t.Errorf("after %s, %s has the failed flows %v, want %d", what, n.Cluster.Name(), failed, wantFaults)
				}
			}
			if r, err := friend.Of(db).Status().Report(ctx, report.Query{}); err != nil || len(r.Unheard) != wantFaults {
				t.Errorf("after %s: got the report %+v, %v; want %d unheard topics", what, r, err, wantFaults)
			}
		}
		expect("a query of all nodes", f.ask(t, parley.AllNodes, parley.QueryOptions{})["db"], 0)
		expect("a query of one node", f.ask(t, "db", parley.QueryOptions{})["db"], 0)
		receipt, _ := f.asker.Broadcast.Reliable(ctx, "name", []byte("{}"))
		expect("a reliable broadcast", receipt.Failed["db"], 0)
		_, err := f.asker.Mail.Request(ctx, "db", "name", nil)
		expect("a request", err, 1)
	})
}
