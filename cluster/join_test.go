package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// lookupNothing is a resolver that fails every lookup.
func lookupNothing(_ context.Context, _, host string) ([]netip.Addr, error) {
	return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

// muteListener returns the address of a listener that accepts connections and never answers.
func muteListener(t testing.TB) string {
	l := listenAt(t, "127.0.0.1:0")
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
		}
	}()
	t.Cleanup(func() { _ = l.Close(); <-done })
	return l.Addr().String()
}

// deadAddr returns an unused address that a node can bind later.
func deadAddr(t testing.TB) string {
	if network(t) == nil {
		return freeport.Addr(t)
	}
	l := listenAt(t, "127.0.0.64:0") // a host that no other node has
	defer l.Close()
	return l.Addr().String()
}

func TestJoinErrors(t *testing.T) {
	n := start(t, "node1", func(c *Config) { c.hooks.lookup = lookupNothing })
	wild := start(t, "node1", insecure, withBind("0.0.0.0:0"), func(c *Config) { c.Advertise = "127.0.0.1" })
	_, wildPort, _ := net.SplitHostPort(wild.Addr())
	greeter, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = greeter.Close() })
	go func() {
		for {
			conn, err := greeter.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "220 mail.example.org ESMTP\r\n")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	}()
	for _, c := range []struct {
		name  string
		node  *Node
		seeds []string
		is    error
		text  string
	}{
		{"refused", n, []string{deadAddr(t)}, syscall.ECONNREFUSED, "connection refused"},
		{"unknown host", n, []string{"nowhere.example"}, nil, "no such host"},
		{"itself", n, []string{n.Addr()}, ErrSelf, "is this node itself"},
		{"itself by wildcard", wild, []string{"127.0.0.77:" + wildPort}, ErrSelf, "is this node itself"},
		{"from loopback outwards", n, []string{"192.0.2.1:7946"}, ErrUnreachableFrom, "at " + n.Addr()},
		{"from loopback as no leaf", n, []string{"192.0.2.1:7946"}, ErrLeafNeedsIdentity, "non-loopback address of this host, or give the node an identity"},
		{"no gossip", n, []string{greeter.Addr().String()}, nil, "not as a Parley node"},
		{"none", n, nil, nil, "no seeds"},
	} {
		t.Run(c.name, func(t *testing.T) {
			joined, err := c.node.Join(testContext(t), c.seeds...)
			var je *JoinError
			if joined != 0 || !errors.As(err, &je) || len(je.Seeds) != len(c.seeds) || !strings.Contains(err.Error(), c.text) {
				t.Errorf("Join = %d, %v; want 0 and a JoinError containing %q", joined, err, c.text)
			}
			if c.is != nil && !errors.Is(err, c.is) {
				t.Errorf("got %v, want %v", err, c.is)
			}
		})
	}
	var fault *AddressError
	if _, err := n.Join(testContext(t), deadAddr(t), "a:b:c"); !errors.As(err, &fault) || fault.Addr != "a:b:c" {
		t.Errorf("malformed seed: got %v, want an AddressError for it", err)
	}
}

func TestJoinDoesNotWaitForSilentSeeds(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "node1"), start(t, "node2")
		seeds := []string{muteListener(t), muteListener(t), deadAddr(t), b.Addr(), muteListener(t), a.Addr()}
		began := time.Now()
		joined, err := b.Join(testContext(t), seeds...)
		if err != nil || joined != 1 {
			t.Errorf("Join = %d, %v; want 1, nil", joined, err)
		}
		if took := time.Since(began); took > b.settings.profile.dial {
			t.Errorf("Join waited %v for seeds that do not answer", took)
		}
		converge(t, a, b)
	})
}

func TestJoinHonoursContext(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		mute := muteListener(t)
		cause := errors.New("enough")
		ctx, cancel := context.WithCancelCause(context.Background())
		time.AfterFunc(20*time.Millisecond, func() { cancel(cause) })
		if _, err := n.Join(ctx, mute); !errors.Is(err, cause) || !strings.Contains(err.Error(), mute) {
			t.Errorf("cancelled context: got %v, want its cause and the seed's address", err)
		}
		time.AfterFunc(20*time.Millisecond, func() { _ = n.Close() })
		if _, err := n.Join(context.Background(), mute); !errors.Is(err, ErrClosed) || !errors.Is(err, net.ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed and net.ErrClosed", err)
		}
	})
}

func TestJoinTriesEveryAddressOfAName(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		b := start(t, "node2", func(c *Config) {
			c.hooks.lookup = func(ctx context.Context, _, host string) ([]netip.Addr, error) {
				if host != "cluster.example" {
					return lookupNothing(ctx, "ip", host)
				}
				return []netip.Addr{netip.MustParseAddr("127.0.0.9"), netip.MustParseAddr("127.0.0.1")}, nil
			}
		})
		_, port, _ := net.SplitHostPort(a.Addr())
		if joined, err := b.Join(testContext(t), "cluster.example:"+port); err != nil || joined != 1 {
			t.Fatalf("Join = %d, %v; want 1, nil", joined, err)
		}
		converge(t, a, b)
	})
}

func TestJoinRequiresMatchingGossipKey(t *testing.T) {
	t.Parallel()
	for _, size := range []int{16, 24, 32} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				key := strings.Repeat("k", size)
				a, b := start(t, "node1", withKey(key)), start(t, "node2", withKey(key))
				join(t, b, a)
				converge(t, a, b)
				if err := b.Leave(testContext(t)); err != nil || status(a, "node2") != Left {
					t.Errorf("got Leave error %v and status %s, want nil and left", err, status(a, "node2"))
				}
			})
		})
	}
	const key1, key2 = "0123456789abcdef", "fedcba9876543210"
	for _, c := range []struct {
		name       string
		seed, node option
	}{
		{"other key", withKey(key1), withKey(key2)},
		{"no key", withKey(key1), withKey("")},
		{"a key too many", withKey(""), withKey(key2)},
	} {
		t.Run(c.name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				seed, n := start(t, "node1", c.seed), start(t, "node2", c.node)
				_, err := n.Join(testContext(t), seed.Addr())
				want := "seed " + seed.Addr() + " responded, but does not share this node's gossip key"
				if !errors.Is(err, ErrKeyMismatch) || !strings.Contains(err.Error(), want) {
					t.Errorf("Join: got %v, want ErrKeyMismatch with %q", err, want)
				}
				if len(seed.Members()) != 1 || len(n.Members()) != 1 {
					t.Error("the nodes list each other despite the failed join")
				}
			})
		})
	}
}

// The two halves must find each other through rejoin attempts. memberlist's gossip to dead nodes is turned off,
// because it lasts only seconds and most partitions last longer.
func TestNodesRejoinAfterPartition(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPartition()
		mute := func(c *Config) {
			c.hooks.memberlist = func(m *memberlist.Config) { m.GossipToTheDeadTime = time.Nanosecond }
		}
		a, b := w.start(t, "a", 0, mute), w.start(t, "b", 0, mute)
		c, d := w.start(t, "c", 1, mute), w.start(t, "d", 1, mute)
		for _, n := range []*Node{b, c, d} {
			join(t, n, a)
		}
		converge(t, a, b, c, d)
		w.set(true)
		for _, n := range []*Node{a, b} {
			waitStatus(t, n, "c", Failed)
			waitStatus(t, n, "d", Failed)
		}
		for _, n := range []*Node{c, d} {
			waitStatus(t, n, "a", Failed)
			waitStatus(t, n, "b", Failed)
		}
		w.set(false)
		converge(t, a, b, c, d)
		var attempts, successes uint64
		for _, n := range []*Node{a, b, c, d} {
			s := n.Stats()
			attempts, successes = attempts+s.RejoinAttempts, successes+s.RejoinSuccesses
		}
		if successes == 0 || attempts < successes {
			t.Errorf("got %d attempts and %d successes, want at least one success and no fewer attempts", attempts, successes)
		}
	})
}

// A node keeps trying a seed that is down. After that seed leaves, the node joins the next node at the same address.
func TestRetryJoinFindsSeedThatStartsLater(t *testing.T) {
	simulated(t, func(t *testing.T) {
		addr := deadAddr(t)
		log := &recorder{}
		n := start(t, "node1", func(c *Config) { c.RetryJoin = []string{addr}; c.Logger = log.logger(0) })
		testwait.For(t, "it tried", func() bool { return n.Stats().RejoinAttempts > 1 })
		if !log.has("cannot reach a node", addr, "connection refused") {
			t.Error("the first failure was not logged")
		}
		seed := start(t, "seed", withBind(addr))
		converge(t, n, seed)
		testwait.For(t, "the success is logged", func() bool { return log.has("rejoined", addr) })
		if err := seed.Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, n, "seed", Left)
		other := start(t, "other", withBind(addr))
		converge(t, n, other)
	})
}

func TestRetryJoinResolvesNameAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		seed := start(t, "seed")
		_, port, _ := net.SplitHostPort(seed.Addr())
		var asked atomic.Int32
		n := start(t, "node1", func(c *Config) {
			c.RetryJoin = []string{"seed.example:" + port}
			c.hooks.lookup = func(ctx context.Context, _, host string) ([]netip.Addr, error) {
				switch asked.Add(1) {
				case 1:
					return lookupNothing(ctx, "ip", host)
				case 2:
					return []netip.Addr{netip.MustParseAddr("127.0.0.9")}, nil
				}
				return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
			}
		})
		converge(t, n, seed)
	})
}

func TestRejoinDialsNothingInCompleteCluster(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		b := start(t, "node2", func(c *Config) { c.RetryJoin = []string{a.Addr()} })
		converge(t, a, b)
		testwait.For(t, "the seed answered", func() bool { return !b.joiner.seeds.Waiting() })
		before := b.Stats().RejoinAttempts
		for range 20 {
			if b.joiner.retry(b.ctx).Busy {
				t.Fatal("retry reports Busy although no node is missing")
			}
		}
		if after := b.Stats().RejoinAttempts; after != before {
			t.Errorf("got %d rejoin attempts, want 0", after-before)
		}
	})
}

func TestBlockedLoggerDoesNotBlockJoin(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := &seedLineBlocker{release: make(chan struct{})}
		defer close(w.release)
		seed := start(t, "seed")
		n := start(t, "a", func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(w, nil)) })
		done := make(chan error, 1)
		go func() {
			_, err := n.Join(t.Context(), seed.Addr(), "127.0.0.1:1") // logs the second seed's failure
			done <- err
		}()
		select {
		case err := <-done:
			must(t, err)
		case <-time.After(time.Minute):
			t.Error("Join waits for the logger")
		}
	})
}

// seedLineBlocker blocks at the line about a failed seed. Blocking earlier would leave Join waiting for the handler's
// mutex, which stops simulated time.
type seedLineBlocker struct{ release chan struct{} }

func (w *seedLineBlocker) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "a seed did not respond") {
		<-w.release
	}
	return len(p), nil
}
