package scenarios

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

var onDemand = func() (cfg cluster.Config) {
	friend.Of(&cfg).NoPrefetch = true
	return cfg
}()

// startUnfetchedWorkers starts w1 and w2 in the group "workers". Other services fill their gossip metadata first, so
// the group is not in it.
func startUnfetchedWorkers(t *testing.T, c *parleytest.Cluster, h unicast.Handler) {
	for _, name := range []string{"w1", "w2"} {
		w := c.Start(parley.Config{Name: name, Handler: h, Cluster: onDemand})
		for i := range 20 {
			must(t, w.Cluster.Advertise(fmt.Sprintf("name-%d/pub", i), ":1"))
		}
		must(t, w.Enter("workers"))
	}
	time.Sleep(time.Minute)
}

// Without prefetching, the first call to a group finds members whose group entry did not fit in their gossip metadata.
func TestFirstCallFetchesTheGroup(t *testing.T) {
	for name, call := range map[string]func(context.Context, *parley.Node) error{
		"send": func(ctx context.Context, n *parley.Node) error { return n.Mail.Send(ctx, "@workers", "job", nil) },
		"push": func(ctx context.Context, n *parley.Node) error { return n.Mail.Push(ctx, "@workers", "job", nil) },
		"ping": func(ctx context.Context, n *parley.Node) error {
			if _, err := n.Mail.Ping(ctx, "@workers"); err != nil {
				return err
			}
			return n.Mail.Send(ctx, "w1", "job", nil)
		},
		"owner": func(ctx context.Context, n *parley.Node) error {
			if name, err := n.Mail.OwnerOf("@workers", "key"); !errors.Is(err, cluster.ErrNotFetched) {
				return fmt.Errorf("before the fetch the owner is %q, %v", name, err)
			}
			return n.Mail.Send(ctx, "@workers", "job", nil, unicast.Owner("key"))
		},
		"broadcast": func(ctx context.Context, n *parley.Node) error {
			r, err := n.Broadcast.To(ctx, "@workers", "job", nil)
			if err == nil && len(r.Handled) != 2 {
				err = fmt.Errorf("handled by %v", r.Handled)
			}
			return err
		},
		"outbox": func(ctx context.Context, n *parley.Node) error {
			_, err := n.Outbox.Put(ctx, "@workers", "job", nil, outbox.Options{})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				handled := make(chan struct{}, 2)
				h := unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
					handled <- struct{}{}
					return nil, nil
				})
				front := c.Start(parley.Config{Name: "front", Cluster: onDemand, DataDir: t.TempDir()})
				startUnfetchedWorkers(t, c, h)
				if s := front.Cluster.Stats().Services; s.Asked != 0 {
					t.Fatalf("an idle node has sent %d queries", s.Asked)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				must(t, call(ctx, front))
				select {
				case <-handled:
				case <-ctx.Done():
					t.Error("no member has handled the message")
				}
			})
		})
	}
}

// A node that has crashed but is still listed as alive cannot answer a query about its groups.
func TestBroadcastNamesUnfetchedMember(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		h := unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		front := c.Start(parley.Config{Name: "front", Cluster: onDemand})
		startUnfetchedWorkers(t, c, h)
		c.Kill("w2")
		r, _ := front.Broadcast.To(t.Context(), "@workers", "job", nil)
		if len(r.Handled) != 1 || r.Unreached["w2"] == nil {
			t.Errorf("got handled %v and unreached %v, want w1 handled and w2 unreached", r.Handled, r.Unreached)
		}
	})
}
