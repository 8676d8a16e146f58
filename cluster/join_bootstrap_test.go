package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// resolving makes every host name resolve to 127.0.1.1 through 127.0.1.count.
func resolving(count byte) option {
	return func(c *Config) {
		c.hooks.lookup = func(context.Context, string, string) (ips []netip.Addr, _ error) {
			for i := range count {
				ips = append(ips, netip.AddrFrom4([4]byte{127, 0, 1, i + 1}))
			}
			return ips, nil
		}
	}
}

func podAddr(i int) string { return fmt.Sprintf("127.0.1.%d:%d", i, DefaultPort) }

func TestBootstrap(t *testing.T) {
	simulated(t, func(t *testing.T) {
		seeds := []string{podAddr(1), podAddr(2)}
		a := start(t, "a", withBind(seeds[0]))
		for _, seeds := range [][]string{nil, seeds} {
			if joined, err := a.Bootstrap(t.Context(), seeds...); joined != 0 || err != nil {
				t.Fatalf("first node: Bootstrap = %d, %v; want 0, nil", joined, err)
			}
		}
		if s := a.Seeds(); len(s) != 2 || !errors.Is(s[0].Err, ErrSelf) || !errors.Is(s[1].Err, syscall.ECONNREFUSED) || s[1].Tried.IsZero() {
			t.Errorf("got seeds %v, want one with ErrSelf and one tried with ECONNREFUSED", s)
		}
		b := start(t, "b", withBind(seeds[1]))
		if joined, err := b.Bootstrap(t.Context(), seeds...); joined != 1 || err != nil || status(a, "b") != Alive || status(b, "a") != Alive {
			t.Fatalf("second node: Bootstrap = %d, %v; want 1, nil and both nodes alive", joined, err)
		}
		testwait.For(t, "the seed's error is cleared", func() bool { return a.Seeds()[1].Err == nil })
		if _, err := start(t, "c", withKey(testKey)).Bootstrap(t.Context(), seeds...); !errors.Is(err, ErrKeyMismatch) {
			t.Errorf("wrong key: got %v, want ErrKeyMismatch", err)
		}
	})
}

func TestJoinWait(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a")
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if err := n.JoinWait(ctx, n.Addr(), podAddr(1)); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("no seed is running: got %v, want DeadlineExceeded and ECONNREFUSED", err)
		}
		done := make(chan error, 1)
		go func() { done <- n.JoinWait(t.Context(), podAddr(1)) }()
		time.Sleep(time.Minute)
		seed := start(t, "seed", withBind(podAddr(1)))
		must(t, seed.JoinWait(testContext(t), podAddr(1))) // the node is its own only seed
		must(t, testwait.Receive(t, "the join", done))

		began := time.Now()
		if err := start(t, "b", withKey(testKey)).JoinWait(testContext(t), podAddr(1), podAddr(2)); !errors.Is(err, ErrKeyMismatch) || time.Since(began) > time.Second {
			t.Errorf("wrong key: after %v got %v, want ErrKeyMismatch within 1s", time.Since(began), err)
		}
		time.AfterFunc(time.Second, func() { _ = n.Close() })
		if err := n.JoinWait(testContext(t), podAddr(2)); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}

func TestHiddenNodeStaysOutUntilRetryJoin(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "a", "b")
		a, old := nodes[0], nodes[1]
		must(t, old.Close())
		b := start(t, "b", withBind(old.Addr()), func(c *Config) { c.Hidden, c.RetryJoin = true, []string{a.Addr()} })
		time.Sleep(time.Minute)
		if status(a, "b") != Failed || len(b.Members()) != 1 {
			t.Fatalf("a lists %v and b lists %v, want b failed on a and alone on b", a.Members(), b.Members())
		}
		must(t, b.RetryJoin())
		converge(t, a, b)
	})
}

// The seed merges the state after it has replied. Real sockets are fast enough to expose that race.
func TestSeedListsNodeAfterJoin(t *testing.T) {
	for range 30 {
		a, b := start(t, "a"), start(t, "b", func(c *Config) { c.Profile = WAN })
		join(t, b, a)
		if status(a, "b") != Alive {
			t.Fatal("the seed does not list the node")
		}
		_, _ = a.Close(), b.Close()
	}
}

func TestJoinIgnoresStaleAddresses(t *testing.T) {
	simulated(t, func(t *testing.T) {
		for i := 1; i <= 5; i++ {
			listenAt(t, podAddr(i)) // never answers
		}
		seed, n := start(t, "seed", withBind(podAddr(6))), start(t, "a", onLAN, resolving(6))
		began := time.Now()
		if _, err := n.Join(t.Context(), "pods.test"); err != nil || time.Since(began) > time.Second {
			t.Errorf("Join took %v and returned %v, want nil within 1s", time.Since(began), err)
		}
		converge(t, seed, n)
	})
}

func TestJoinSkipsKnownAddresses(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var nodes []*Node
		for i := 1; i <= 10; i++ {
			nodes = append(nodes, start(t, fmt.Sprint("pod", i), withBind(podAddr(i))))
			if i > 1 && i < 10 {
				join(t, nodes[i-1], nodes[0])
			}
		}
		converge(t, nodes[:9]...)
		n := start(t, "a", resolving(10))
		_, err := n.Join(t.Context(), "pods.test")
		must(t, err)
		if dialled := n.transport.Tickets.Load(); dialled != firstAddresses+1 || status(n, "pod10") != Alive {
			t.Errorf("got %d exchanges and status %q for the node outside the cluster, want %d and alive", dialled, status(n, "pod10"), firstAddresses+1)
		}
	})
}

func TestJoinRetriesAfterHangUp(t *testing.T) {
	simulated(t, func(t *testing.T) {
		seed := start(t, "seed")
		busy, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		seed.transport.Streams.Acquire(busy, nil, mlnet.MaxStreams)
		join(t, start(t, "a"), seed)
	})
}

func TestJoinAfterMeetingItself(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a")
		if err := n.exchanges.exchange(t.Context(), n.transport.Bound); !errors.Is(err, ErrSelf) { // as if dialed through an alias
			t.Errorf("exchange with itself: got %v, want ErrSelf", err)
		}
		unfit := start(t, "b", withEpoch(self.MaxEpoch+1))
		if _, err := n.Join(t.Context(), unfit.Addr()); !errors.Is(err, ErrRefused) {
			t.Errorf("joining an invalid seed: got %v, want ErrRefused", err)
		}
	})
}

func TestSeedThatIsSelfIsRarelyResolved(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var lookups atomic.Int32
		a := start(t, "a", onLAN, withBind("127.0.0.1:7946"), func(c *Config) {
			c.RetryJoin = []string{"seed.test"}
			c.hooks.lookup = func(context.Context, string, string) ([]netip.Addr, error) {
				lookups.Add(1)
				return []netip.Addr{loopback}, nil
			}
		})
		join(t, start(t, "b", onLAN), a)
		time.Sleep(3 * time.Minute)
		if lookups.Load() > 5 {
			t.Errorf("got %d lookups in three minutes, want at most 5", lookups.Load())
		}
	})
}

func TestForget(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPartition()
		a, b, left, cut := w.start(t, "a", 0), w.start(t, "b", 0), w.start(t, "left", 0), w.start(t, "cut", 1)
		for _, n := range []*Node{b, left, cut} {
			join(t, n, a)
		}
		converge(t, a, b, left, cut)
		must(t, left.Leave(t.Context()))
		w.set(true)
		waitStatus(t, a, "cut", Failed)
		for name, want := range map[string]error{"a": ErrAlive, "b": ErrAlive, "x": ErrUnknownNode} {
			if _, err := a.Forget("left", name); !errors.Is(err, want) {
				t.Errorf("Forget of %s: got %v, want %v", name, err, want)
			}
		}
		if names, err := a.Forget(); err != nil || !slices.Equal(names, []string{"cut", "left"}) {
			t.Errorf("Forget() = %v, %v; want [cut left], nil", names, err)
		}
		time.Sleep(10 * time.Second)
		before := a.Stats().RejoinAttempts
		time.Sleep(30 * time.Second)
		if _, err := a.Lookup("left", "x"); !errors.Is(err, ErrUnknownNode) || len(a.Members()) != 2 || a.Stats().RejoinAttempts != before {
			t.Errorf("got %v, members %v, stats %+v; want ErrUnknownNode, 2 members and no more rejoin attempts", err, a.Members(), a.Stats())
		}
		w.set(false)
		converge(t, a, b, cut)
	})
}
