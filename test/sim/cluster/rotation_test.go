package cluster

import (
	"context"
	"encoding/binary"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// TestRotationUnderTraffic repeatedly rotates the gossip keys and every node's certificate while three nodes send up
// to 1,000 messages per second. Each message must be acknowledged and handled once, and no node may be declared
// failed.
func TestRotationUnderTraffic(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		rotations := testwait.Size(4, 100)
		const nodes, callers = 3, 3
		authority, err := pki.NewAuthority("rotation", pki.AuthorityConfig{})
		if err != nil {
			t.Fatal(err)
		}
		dir, secret := t.TempDir(), make([]byte, 32)
		secured := make(map[string]*cluster.Security)
		var handled sync.Map // handler calls by message number
		members := harness.Start(t, nodes, harness.Options{
			Cluster: func(c *cluster.Config) {
				own := filepath.Join(dir, c.Name)
				if _, err := authority.Issue(own, c.Name, pki.Leaf{}); err != nil {
					t.Fatal(err)
				}
				s := &cluster.Security{}
				if s.Identity, err = identity.Load(own); err != nil {
					t.Fatal(err)
				}
				if s.Keys, err = cluster.NewKeyring(secret); err != nil {
					t.Fatal(err)
				}
				c.Security, c.Cluster, secured[c.Name] = s, "", s
			},
			Mail: func(string) unicast.Handler {
				return unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
					n, _ := handled.LoadOrStore(binary.BigEndian.Uint64(m.Body), new(atomic.Int32))
					n.(*atomic.Int32).Add(1)
					return nil, nil
				})
			},
		})
		var rings []*rekey.Keys
		for _, n := range members {
			k, err := rekey.Open(friend.Of(n.Cluster), friend.Of(n.Mail), secured[n.Name].Keys, slog.Default())
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = k.Close() })
			rings = append(rings, k)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute+testwait.Limit)
		defer cancel()
		var watch sync.WaitGroup
		watching, unwatch := context.WithCancel(ctx)
		defer watch.Wait()
		defer unwatch()
		events := members[0].Cluster.Events(watching)
		watch.Go(func() {
			for e := range events {
				if e.Type != cluster.EventUpdated && e.Type != cluster.EventJoined {
					t.Errorf("unexpected event for %s: %s", e.Member.Name, e.Type)
				}
			}
		})

		stop := make(chan struct{})
		var senders sync.WaitGroup
		defer func() { cancel(); senders.Wait() }()
		var sent atomic.Uint64
		for i, n := range members {
			to := members[(i+1)%nodes].Name
			for range callers {
				senders.Go(func() {
					for ctx.Err() == nil {
						number := sent.Add(1)
						if err := n.Mail.Send(ctx, to, "x", binary.BigEndian.AppendUint64(nil, number)); err != nil {
							t.Errorf("message %d: %v", number, err)
						}
						select {
						case <-time.After(10 * time.Millisecond):
						case <-stop:
							return
						}
					}
				})
			}
		}
		begun := time.Now()
		for i := range rotations {
			if _, r, err := rings[i%nodes].Rotate(ctx); err != nil || len(r) != nodes || len(r.Failed()) > 0 {
				t.Fatalf("rotation %d: %v, %v", i, r, err)
			}
			for name, s := range secured {
				if _, err := authority.Issue(s.Identity.Dir(), name, pki.Leaf{}); err != nil {
					t.Fatal(err)
				}
				if _, err := s.Identity.Reload(); err != nil { // the node may have reloaded it already
					t.Fatal(err)
				}
			}
			time.Sleep(time.Until(begun.Add(time.Duration(i+1) * 50 * time.Millisecond))) // allow traffic between rotations
		}
		close(stop)
		senders.Wait()
		took := time.Since(begun)
		for number := range sent.Load() {
			if n, ok := handled.Load(number + 1); !ok || n.(*atomic.Int32).Load() != 1 {
				t.Errorf("message %d was acknowledged and not handled once", number+1)
			}
		}
		for name, s := range secured {
			if ids := s.Keys.IDs(); len(ids) != 1 || ids[0] != secured["node1"].Keys.IDs()[0] || ids[0] == cluster.KeyID(secret) {
				t.Errorf("%s has keys %v, want only the latest key", name, ids)
			}
		}
		t.Logf("%d rotations and %d new certificates in %v, %d messages, %.0f a second", rotations, rotations*nodes, took.Round(time.Millisecond),
			sent.Load(), float64(sent.Load())/took.Seconds())
	})
}
