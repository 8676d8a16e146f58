package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestCloseAndLeaveInAnyOrder(t *testing.T) {
	t.Parallel()
	leave := func(n *Node) error { return n.Leave(context.Background()) }
	closing := (*Node).Close
	for name, ends := range map[string][]func(*Node) error{
		"close twice":       {closing, closing},
		"leave twice":       {leave, leave},
		"leave, then close": {leave, closing},
		"close, then leave": {closing, leave},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				nodes := startCluster(t, "node1", "node2")
				for _, end := range ends {
					if err := end(nodes[0]); err != nil {
						t.Error(err)
					}
					select {
					case <-nodes[0].Done():
					default:
						t.Error("Done is not closed")
					}
				}
				if err := nodes[0].Err(); err != nil {
					t.Error(err)
				}
			})
		})
	}
	t.Run("concurrently", func(t *testing.T) {
		simulated(t, func(t *testing.T) {
			nodes := startCluster(t, "node1", "node2")
			var wg sync.WaitGroup
			for range 4 {
				for _, end := range []func(*Node) error{leave, closing} {
					wg.Go(func() {
						if err := end(nodes[0]); err != nil {
							t.Error(err)
						}
					})
				}
			}
			wg.Wait()
		})
	})
	t.Run("alone", func(t *testing.T) {
		simulated(t, func(t *testing.T) {
			n := start(t, "node1", func(c *Config) { c.Profile = WAN })
			began := time.Now()
			if err := n.Leave(testContext(t)); err != nil {
				t.Error(err)
			}
			if took, wait := time.Since(began), 5*n.clock.Gossip; took >= wait {
				t.Errorf("Leave took %v without peers, want less than %v", took, wait)
			}
		})
	})
}

func TestLeaveCanBeInterrupted(t *testing.T) {
	t.Parallel()
	slow := func(c *Config) { c.Profile = WAN } // Leave waits 2.5 s for a silent member
	cause := errors.New("enough")
	for name, cut := range map[string]func(*Node, context.CancelCauseFunc){
		"context": func(_ *Node, cancel context.CancelCauseFunc) { cancel(cause) },
		"close":   func(n *Node, _ context.CancelCauseFunc) { _ = n.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				a, b, silent := start(t, "node1", slow), start(t, "node2", slow), start(t, "node3", slow)
				join(t, b, a)
				join(t, silent, a)
				converge(t, a, b, silent)
				must(t, silent.Close())
				ctx, cancel := context.WithCancelCause(context.Background())
				defer cancel(nil)
				left := make(chan error, 1)
				go func() { left <- b.Leave(ctx) }()
				waitStatus(t, a, "node2", Left) // the goodbye has arrived
				if b.Stats().Left != 1 {
					t.Error("the leaving node does not list itself as left")
				}
				cut(b, cancel)
				err := <-left
				if name == "context" && !errors.Is(err, cause) || name == "close" && err != nil {
					t.Errorf("Leave = %v, want the context's cause after cancellation and nil after Close", err)
				}
				<-b.Done()
			})
		})
	}
}

func TestCloseUnblocksAllWaiters(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		mute := muteListener(t)
		var wg sync.WaitGroup
		ctx := context.Background()
		for _, wait := range []func(){
			func() { _, _ = n.Join(ctx, mute) },
			func() { _ = n.WaitForNode(ctx, "node2") },
			func() {
				for range n.Events(ctx) {
				}
			},
			func() {
				for range n.Providers(ctx, "mail") {
				}
			},
			func() { <-n.Done() },
		} {
			wg.Go(wait)
		}
		time.Sleep(20 * time.Millisecond) // lets the calls block first
		_ = n.Close()
		wg.Wait()
	})
}

func TestLeaveWithCancelledContextStillSendsGoodbye(t *testing.T) {
	simulated(t, func(t *testing.T) {
		ns := startCluster(t, "a", "b", "c")
		ctx, cancel := context.WithCancel(testContext(t))
		cancel()
		if err := ns[2].Leave(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("Leave = %v, want context.Canceled", err)
		}
		for _, n := range ns[:2] {
			testwait.For(t, "c is known to have left", func() bool { return status(n, "c") == Left })
		}
	})
}

// A node crashes, restarts and leaves before the crash is detected. The crashed instance must not reappear.
func TestLeaveSoonAfterRestart(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ secured, hasty bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				start := start
				if c.secured {
					start = newPKI(t).start
				}
				a, crashed := start(t, "a"), start(t, "b")
				join(t, crashed, a)
				must(t, crashed.Close())
				b := start(t, "b")
				join(t, b, a)
				events := watch(t, a)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.hasty {
					cancel()
				}
				_ = b.Leave(ctx)
				time.Sleep(20 * time.Second)
				if status(a, "b") != Left || !c.hasty && events.of("b") != "left" {
					t.Errorf("b is %s after the events %q, want left", status(a, "b"), events.of("b"))
				}
			})
		})
	}
}
