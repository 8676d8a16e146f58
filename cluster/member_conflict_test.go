package cluster

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Both nodes have peers when they meet, so neither is a newcomer. The second has the lower epoch if its clock is behind.
func TestLongerRunningNodeKeepsNameWhenClustersMerge(t *testing.T) {
	for _, epochs := range [][2]uint64{{1000, 2000}, {2000, 1000}} {
		t.Run(fmt.Sprint(epochs), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				first := start(t, "node1", withEpoch(epochs[0]))
				events := watch(t, first)
				third := start(t, "node2")
				join(t, third, first)
				time.Sleep(time.Second)

				second := start(t, "node1", withEpoch(epochs[1]))
				fourth := start(t, "node3")
				join(t, second, fourth)
				join(t, fourth, third)

				testwait.For(t, "the second one stops", func() bool { return second.Err() != nil })
				if err := second.Err(); !errors.Is(err, ErrNameTaken) || !strings.Contains(err.Error(), first.Addr()) {
					t.Errorf("the loser's error is %v, want ErrNameTaken with the winner's address", err)
				}
				if _, err := second.Lookup("node2", "x"); !errors.Is(err, ErrClosed) || !errors.Is(err, ErrNameTaken) {
					t.Errorf("Lookup on the loser: got %v, want ErrClosed and ErrNameTaken", err)
				}
				testwait.For(t, "the winner counts the conflict", func() bool { return first.Stats().Conflicts == 1 })
				testwait.For(t, "the winner emits a conflict event", func() bool { return strings.Contains(events.of("node1"), "conflict") })
				converge(t, first, third, fourth)
			})
		})
	}
}

// The second node to start has the lower epoch, because its clock is behind.
func TestOlderNodeStops(t *testing.T) {
	simulated(t, func(t *testing.T) {
		winner := start(t, "node1", withEpoch(2000))
		third := start(t, "node2")
		join(t, third, winner)
		converge(t, winner, third)
		events := watch(t, third)

		late := start(t, "node1", withEpoch(1000))
		if _, err := late.Join(testContext(t), third.Addr()); !errors.Is(err, ErrNameTaken) || !strings.Contains(err.Error(), winner.Addr()) {
			t.Fatalf("Join: got %v, want ErrNameTaken with the winner's address", err)
		}
		<-late.Done()
		if !errors.Is(late.Err(), ErrNameTaken) {
			t.Errorf("Err() = %v, want ErrNameTaken", late.Err())
		}
		if _, err := late.Join(testContext(t), third.Addr()); !errors.Is(err, net.ErrClosed) || !errors.Is(err, ErrNameTaken) {
			t.Errorf("Join after the node stopped: got %v, want net.ErrClosed and ErrNameTaken", err)
		}
		converge(t, winner, third)
		if got := events.of("node1"); got != "" {
			t.Errorf("the third node saw %q, want no events", got)
		}
		if winner.Err() != nil {
			t.Errorf("the winner stopped: %v", winner.Err())
		}
	})
}

// The previous instance has just been killed, and the clock has gone backwards since.
func TestStaleRecordIsNoConflict(t *testing.T) {
	simulated(t, func(t *testing.T) {
		old := start(t, "node1", withEpoch(2000))
		third := start(t, "node2")
		join(t, third, old)
		converge(t, old, third)
		_ = old.Close()

		again := start(t, "node1", withEpoch(1000))
		join(t, again, third)
		testwait.For(t, "the new instance is visible", func() bool {
			m, _ := third.Member("node1")
			return m.Status == Alive && m.Instance == again.Instance()
		})
		if again.Epoch() != 2001 {
			t.Errorf("the epoch is %d, want 2001", again.Epoch())
		}
		if s := again.Stats(); s.Conflicts != 0 {
			t.Errorf("got %d conflicts, want 0", s.Conflicts)
		}
		converge(t, again, third)
	})
}

// A node may raise its epoch a few times, but two nodes that cannot reach each other must not outbid
// each other forever.
func TestEpochRaisesAreBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1", withEpoch(1000))
		for i := range maxRaises + 1 {
			other := testRecord("node1", 1, uint64(2000+1000*i), Alive)
			cause := n.conflicts.resolve(other, wire.NoAnswer)
			if stays := cause == nil; stays != (i < maxRaises) {
				t.Errorf("conflict %d: resolve = %v, want nil only for the first %d", i, cause, maxRaises)
			}
		}
		if want := uint64(2000 + 1000*(maxRaises-1) + 1); n.Epoch() != want {
			t.Errorf("the epoch is %d, want %d", n.Epoch(), want)
		}
	})
}

func TestManyRestarts(t *testing.T) {
	simulated(t, func(t *testing.T) {
		seed := start(t, "seed")
		var last *Node
		for i := range 5 {
			last = start(t, "node1", withEpoch(uint64(1000+i)))
			join(t, last, seed)
			testwait.For(t, fmt.Sprintf("start %d is visible", i), func() bool {
				m, _ := seed.Member("node1")
				return m.Instance == last.Instance()
			})
			if i < 4 {
				_ = last.Close()
			}
		}
		converge(t, seed, last)
		testwait.For(t, "the earlier instances are removed", func() bool {
			seed.roster.RLock()
			defer seed.roster.RUnlock()
			return seed.table.Len() == 2
		})
		if last.Err() != nil {
			t.Error(last.Err())
		}
	})
}

func TestEpochIsRaisedEvenIfItCannotBeStored(t *testing.T) {
	simulated(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		hub := start(t, "hub", func(c *Config) { // so the hub does not notice that the first x is gone
			c.hooks.memberlist = func(m *memberlist.Config) { m.ProbeInterval = time.Hour }
		})
		stale := start(t, "x", withEpoch(1<<50))
		join(t, stale, hub)
		if err := stale.Close(); err != nil {
			t.Fatal(err)
		}
		n := start(t, "x", withEpoch(1000), func(c *Config) { c.DataDir = dir })
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dir, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := n.Join(testContext(t), hub.Addr()); err != nil {
			t.Fatalf("Join: %v", err)
		}
		testwait.For(t, "the epoch is raised", func() bool { return n.Epoch() > 1<<50 })
	})
}

func TestOthersLogConflict(t *testing.T) {
	t.Parallel()
	for _, secured := range []bool{false, true} {
		t.Run(fmt.Sprint("secured ", secured), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				start := start
				if secured {
					start = newPKI(t).start
				}
				var log recorder
				third, old := start(t, "third", withLog(&log)), start(t, "web")
				join(t, old, third)
				time.Sleep(time.Second)
				must(t, old.Close())
				old = start(t, "web") // a restart at another address is not a conflict
				join(t, old, third)
				time.Sleep(logInterval)
				if log.has("same name") {
					t.Fatalf("got log %q, want no name conflict", log.lines)
				}
				for i := range 4 {
					newer := start(t, "web")
					join(t, newer, start(t, fmt.Sprint("peer", i))) // a newcomer would be refused
					newer.conflicts.isSuccessor.Store(true)
					join(t, newer, old)
					time.Sleep(2 * logInterval)
					if !log.has("WARN", "same name", old.Addr(), newer.Addr()) || log.has("gossip keys") || log.has(mlnet.ErrThirdParty.Error()) {
						t.Fatalf("got log %q, want a name conflict with both addresses and no misleading warning", log.lines)
					}
					old = newer
				}
			})
		})
	}
}
