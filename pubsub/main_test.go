package pubsub_test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

var fullSize = flag.Bool("full", false, "measure at full size, which takes minutes and several GiB")

func size(short, long, full int) int {
	if *fullSize {
		return full
	}
	return testwait.Size(short, long)
}

// A world is a simulated cluster.
type world struct {
	*testing.T
	*parleytest.Cluster
	limits pubsub.Config // applies to nodes started afterwards

	// These fields apply to the nodes of withoutGossip.
	network      *simnet.Network
	maxMessage   int
	interestWait time.Duration
}

func simulate(t *testing.T, f func(*world)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { f(&world{T: t, Cluster: parleytest.New(t)}) })
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) config(name string) parley.Config {
	return parley.Config{Name: name, Topics: w.limits, Logger: slog.New(slog.DiscardHandler)}
}

func (w *world) node(name string) *parley.Node { return w.Start(w.config(name)) }

// join starts a node without waiting for convergence, so at first only its seed knows of it.
func (w *world) join(cfg parley.Config, seed *parley.Node) *parley.Node {
	time.Sleep(time.Millisecond) // ensures distinct epochs
	cfg = w.Config(cfg)
	cfg.Seeds = []string{seed.Addr()}
	n, err := parley.Start(cfg)
	w.must(err)
	w.Cleanup(func() { _ = n.Close() })
	w.must(n.Join(w.Context()))
	return n
}

func (w *world) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(w.Context(), d)
	w.Cleanup(cancel)
	return ctx
}

func (w *world) subscribe(n *parley.Node, pattern string, h pubsub.Handler, options ...pubsub.SubscribeOption) *pubsub.Subscription {
	w.Helper()
	s, err := n.Topics.Subscribe(pattern, h, options...)
	w.must(err)
	w.must(s.Known(w.within(time.Minute)))
	return s
}

func (w *world) publish(n *parley.Node, topic, body string, options ...pubsub.PublishOption) pubsub.Receipt {
	w.Helper()
	r, err := n.Topics.Publish(w.Context(), topic, []byte(body), options...)
	w.must(err)
	return r
}

// equal compares got and want by their fmt.Sprint output.
func (w *world) equal(what string, got, want any) {
	w.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		w.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func settle() { time.Sleep(200 * time.Millisecond) }

func ignore(context.Context, pubsub.Message) error { return nil }

type recorder struct {
	mu     sync.Mutex
	bodies []string
}

func (r *recorder) handle(_ context.Context, m pubsub.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	body := string(m.Body)
	if m.Kept {
		body = "kept:" + body
	}
	r.bodies = append(r.bodies, body)
	return nil
}

// after returns a handler that records a message after d.
func (r *recorder) after(d time.Duration) pubsub.Handler {
	return func(ctx context.Context, m pubsub.Message) error {
		select {
		case <-time.After(d):
			return r.handle(ctx, m)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (r *recorder) all() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.bodies)
}
