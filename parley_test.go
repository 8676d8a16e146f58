package parley_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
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
			{"rum", unicast.Handled, "not_found", "no rum"},
			{17, unicast.Handled, parley.CodeBadRequest, "expects a value of type string"},
			{"tea", unicast.Handled, "", "not a bool"},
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
