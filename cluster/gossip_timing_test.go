package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestDepartedDoNotDelayDetection(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		visitors int
		observer bool
		within   time.Duration
	}{
		{"none", 0, false, 8 * time.Second},
		{"two nodes", 2, false, 8 * time.Second},
		{"two observers", 2, true, 8 * time.Second},
		{"forty observers", 40, true, 11 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				a, b := start(t, "a", onLAN), start(t, "b", onLAN)
				join(t, b, a)
				var wg sync.WaitGroup
				for i := range c.visitors {
					n := start(t, fmt.Sprint("visitor", i), onLAN, withLog(&recorder{}), func(cfg *Config) { cfg.Observer = c.observer })
					join(t, n, a)
					wg.Go(func() { time.Sleep(200 * time.Millisecond); _ = n.Leave(t.Context()) })
				}
				wg.Wait()
				time.Sleep(time.Second)
				must(t, b.Close())
				began := time.Now()
				waitStatus(t, a, "b", Failed)
				if took := time.Since(began); took > c.within {
					t.Errorf("detected after %v, want %v at most", took, c.within)
				}
			})
		})
	}
}

func TestSuspicionFollowsClusterSize(t *testing.T) {
	for nodes, want := range map[int][3]int{2: {4, 1, 3}, 3: {4, 1, 3}, 4: {4, 3, 3}, 32: {4, 3, 3}, 100: {3, 2, 3}, 999: {3, 2, 4}} {
		n := listing(nil)
		for i := range nodes - 1 {
			n.roster.ApplyGossipLocked(testRecord(fmt.Sprint("node", i), 1, 1, Alive))
		}
		for _, overloaded := range []bool{false, true} {
			if n.clock.Overloaded.Store(overloaded); overloaded {
				want = [3]int{4, 6, 1}
			}
			n.timing.tuneLocked()
			if got := [3]int{n.timing.config.SuspicionMult, n.timing.config.SuspicionMaxTimeoutMult, n.timing.config.GossipNodes}; got != want {
				t.Errorf("%d nodes, overloaded %v: got %v, want %v", nodes, overloaded, got, want)
			}
		}
	}
}

// A partitioned peer spreads its stale verdicts when the partition heals.
func TestWrongVerdictIsChecked(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "a", "b")
		a, b := nodes[0], nodes[1]
		events := watch(t, a)
		for i, n := range nodes {
			n.transport.Inject(wire.Message(wire.KindDead, "Incarnation", uint32(100), "Node", nodes[1-i].key, "From", "c"))
		}
		time.Sleep(time.Minute)
		if got := events.of("b"); got != "" || a.ml.NumMembers() != 2 || b.ml.NumMembers() != 2 {
			t.Errorf("got events %q and memberlist sizes %d and %d, want no events and 2 each", got, a.ml.NumMembers(), b.ml.NumMembers())
		}
	})
}

// This relies on memberlist waiting for its TCP probe beyond the probe interval.
func TestStarvedNodeIsNotSuspected(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "a", onLAN), start(t, "b", onLAN)
		join(t, b, a)
		pad(a, 1000)
		pad(b, 1000)
		starved := b.settings.wired().Network.(*simnet.Process)
		starved.Stall(8 * time.Second)
		time.Sleep(time.Minute)
		if a.Stats().Asked+b.Stats().Asked > 0 {
			t.Error("a node was declared dead and needed a liveness check")
		}
		b.transport.Leaf.Store(true) // a stopped process sends no packets, unlike a stalled one in the simulation
		if starved.Stall(30 * time.Second); status(a, "b") != Failed {
			t.Error("a process that stayed stopped was not detected as failed")
		}
	})
}

// mlnet.Transport.Late relies on this.
func TestMemberlistSuspectsNobodyAfterALocalError(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Write", func() error { return errors.New("skipped") })
		alive := wire.Message(wire.KindAlive, "Node", "peer", "Addr", "\x7f\x00\x00\x01", "Port", uint32(1), "Incarnation", uint32(1), "Vsn", "\x01\x05\x02\x00\x01\x00")
		r.packets <- &memberlist.Packet{Buf: alive}
		if time.Sleep(time.Minute); r.NumMembers() != 2 || r.GetHealthScore() != 0 {
			r.t.Errorf("got %d members and health score %d, want 2 and 0", r.NumMembers(), r.GetHealthScore())
		}
	}, probing)
}

// When seeds are slow, as in a busy cluster, a node must not request the member list from all of them.
func TestSlowSeedsAreTriedInWaves(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		var early atomic.Int32
		began, slow := time.Now(), n.settings.profile.joinGrace*3/8 // between the first two delays
		n.joiner.staggered(t.Context(), 30, time.Minute, func(context.Context, int) error {
			if time.Since(began) < slow {
				early.Add(1)
			}
			time.Sleep(slow)
			return nil
		})
		if early.Load() != 2*firstAddresses || time.Since(began) != 2*slow {
			t.Errorf("%d attempts started before the first answer and all finished after %v, want %d and %v", early.Load(), time.Since(began), 2*firstAddresses, 2*slow)
		}
	})
}

func TestManySeedsSendFewLists(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var nodes []*Node
		cost := func(seeds ...*Node) int {
			before := network(t).Counts().Bytes
			n := start(t, fmt.Sprint("node", len(nodes)), withLog(&recorder{}), func(c *Config) {
				c.hooks.memberlist = func(m *memberlist.Config) { m.RetransmitMult, m.PushPullInterval = 0, 0 }
			})
			if nodes = append(nodes, n); len(seeds) > 0 {
				join(t, n, seeds...)
			}
			return network(t).Counts().Bytes - before
		}
		cost()
		for range 59 {
			cost(nodes[0])
		}
		for _, n := range nodes[1:30] {
			join(t, n, nodes[0])
		}
		if thirty, one := cost(nodes[:30]...), cost(nodes[0]); thirty > 15*one {
			t.Errorf("a join costs %d bytes with one seed and %d with thirty, want at most 15 times as much", one, thirty)
		}
	})
}
