package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A provider is a node that offers the service "work" and counts how often each request is handled.
type provider struct {
	*harness.Node
	rep   *sp.Replier
	hangs atomic.Bool // makes the handler block
}

type counts struct {
	mu    sync.Mutex
	times map[uint64]int
}

func (c *counts) add(body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.times[binary.BigEndian.Uint64(body)]++
}

func (c *counts) of(n uint64) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.times[n]
}

func startProvider(t *testing.T, n *harness.Node, handled *counts) *provider {
	t.Helper()
	s := &provider{Node: n}
	rep, err := sp.NewReplier(func(ctx context.Context, in sp.Inbound) []byte {
		handled.add(in.Body)
		if s.hangs.Load() {
			<-ctx.Done()
		}
		return in.Body
	}, n.SP())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rep.Close() })
	if _, err := rep.Offer(n.Cluster, "work"); err != nil {
		t.Fatal(err)
	}
	s.rep = rep
	return s
}

// A requester tracks its providers as they crash, hang, withdraw, move, leave and join. No idempotent request is
// lost, no other request is handled twice, and no request goes to a dead provider.
func TestRequesterFollowsProviders(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 4, harness.Options{})
		handled := &counts{times: make(map[uint64]int)}
		r, err := sp.FollowRequester(nodes[0].Cluster, "work", nodes[0].SP())
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		providers := make(map[string]*provider)
		open := func(n *harness.Node) { providers[n.Name] = startProvider(t, n, handled) }
		settled := func(what string) {
			t.Helper()
			began := time.Now()
			testwait.For(t, fmt.Sprintf("%s is followed", what), func() bool {
				peers := r.Peers()
				for _, p := range peers {
					if s := providers[p.Node]; !p.Connected || s == nil || s.rep.URL() != p.URL {
						return false
					}
				}
				return len(peers) == len(providers)
			})
			t.Logf("%s: followed after %v", what, time.Since(began).Round(time.Millisecond))
		}
		for _, n := range nodes[1:] {
			open(n)
		}

		var id, answered, unknown atomic.Uint64
		var load sync.WaitGroup
		over := make(chan struct{})
		for range 4 {
			load.Go(func() {
				for {
					select {
					case <-over:
						return
					case <-time.After(20 * time.Millisecond):
					}
					n := id.Add(1)
					var opts []sp.RequestOption
					if n%2 == 0 {
						opts = append(opts, sp.Resend(100))
					}
					_, err := r.Request(within(t), binary.BigEndian.AppendUint64(nil, n), opts...)
					switch times := handled.of(n); {
					case n%2 == 0 && err != nil:
						t.Errorf("an idempotent request was lost: %v", err)
					case n%2 == 1 && times > 1:
						t.Errorf("%d was handled %d times", n, times)
					case err == nil && times == 0:
						t.Errorf("%d was answered and not handled", n)
					case err == nil:
						answered.Add(1)
					case errors.Is(err, sp.ErrConnectionLost):
						unknown.Add(1)
					default:
						t.Errorf("%d: %v", n, err)
					}
				}
			})
		}
		used := func() {
			t.Helper()
			before := answered.Load()
			testwait.For(t, "requests are answered", func() bool { return answered.Load() > before+100 })
		}
		settled("the first three")
		used()

		crashed := providers["node2"]
		delete(providers, "node2")
		_ = crashed.rep.Close()
		crashed.Kill()
		settled("a crash")
		used()

		hung := providers["node3"]
		hung.hangs.Store(true)
		testwait.For(t, "all callers wait for node3", func() bool { return hung.rep.Stats().Handling == 4 })
		delete(providers, "node3")
		hung.Kill() // its replier lives on
		settled("a node that hangs")
		used()
		gone := hung.rep.Stats().MessagesIn

		open(crashed.Restart())
		settled("a node that came back")
		used()

		withdrawn := providers["node4"]
		delete(providers, "node4")
		down := make(chan error)
		go func() { down <- withdrawn.rep.Shutdown(within(t)) }()
		settled("a withdrawn offer")
		if err := <-down; err != nil {
			t.Error(err)
		}
		open(withdrawn.Node)
		settled("an offer elsewhere")
		used()

		left := providers["node2"]
		delete(providers, "node2")
		left.Leave()
		settled("a node that left")
		used()

		close(over)
		load.Wait()
		if n := hung.rep.Stats().MessagesIn; n != gone {
			t.Errorf("%d requests reached a node after it was declared dead", n-gone)
		}
		if err := r.Shutdown(within(t)); err != nil {
			t.Error(err)
		}
		t.Logf("%d requests, %d with an unknown outcome; %+v", id.Load(), unknown.Load(), r.Stats())
	})
}
