//go:build integration

package leaves

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// meteredNetwork counts the bytes of the connections that a process dials, without headers.
type meteredNetwork struct {
	*simnet.Process
	bytes *atomic.Int64
}

func (m meteredNetwork) DialContext(ctx context.Context, address string) (net.Conn, error) {
	conn, err := m.Process.DialContext(ctx, address)
	if err != nil {
		return nil, err
	}
	return meteredConn{conn, m.bytes}, nil
}

type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

// crowdFigures holds the measured costs of many leaves.
type crowdFigures struct {
	idle, comeBack, homeKilled int64         // bytes per leaf; idle is per second
	tag, crash                 time.Duration // time until all members know of a tag change (mean, with the leaves partitioned) or a crash
	rehomed                    int           // leaves that returned to different homes, which every node must learn
	gossip                     int           // packets among members in one minute, with the leaves partitioned
	failed, back               time.Duration
}

func aliveAt(viewers []*node, want int) bool {
	return !slices.ContainsFunc(viewers, func(n *node) bool { return n.Cluster.Stats().Alive != want })
}

func homesOf(leaves []*node) (homes []string) {
	for _, leaf := range leaves {
		homes = append(homes, fmt.Sprint(leaf.Cluster.Reach().Homes))
	}
	return homes
}

const tagRounds = 20

// measureCrowd partitions all leaves and then heals the partition. The leaves track each other, which is the
// library's default.
func measureCrowd(t *testing.T, memberCount, leafCount int) (f crowdFigures) {
	simulate(t, func(t *testing.T, w *world) {
		w.quiet, w.meter = true, new(atomic.Int64)
		members := w.members(memberCount)
		var leaves []*node
		var joins sync.WaitGroup
		for i := range leafCount {
			leaf := w.prepare(fmt.Sprint("leaf", i), true, trackAll)
			leaves = append(leaves, leaf)
			joins.Go(func() {
				if err := leaf.Join(t.Context()); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(20 * time.Millisecond)
		}
		joins.Wait()
		time.Sleep(30 * time.Second)
		w.until("all list all", func() bool { return aliveAt(w.nodes, len(w.nodes)) })
		perLeaf := func(phase func()) int64 {
			before := w.meter.Load()
			phase()
			return (w.meter.Load() - before) / int64(max(leafCount, 1))
		}
		f.idle = perLeaf(func() { time.Sleep(10 * time.Second) }) / 10

		homes := homesOf(leaves)
		heal := w.net.Add(simnet.Fault{Hits: anyFar, Cut: true})
		f.failed = w.until("the leaves have failed", func() bool { return aliveAt(members, memberCount) })
		packets := w.net.Counts().Packets
		for i := range tagRounds {
			value := fmt.Sprint("v", i)
			must(t, members[1].Cluster.SetTags(map[string]string{"tag": value}))
			took := w.until("the tag is known", func() bool {
				return !slices.ContainsFunc(members, func(n *node) bool {
					m, _ := n.Cluster.Member("hub1")
					return m.Tags["tag"] != value
				})
			})
			f.tag += took / tagRounds
			time.Sleep(time.Minute/tagRounds - took)
		}
		f.gossip = w.net.Counts().Packets - packets
		f.comeBack = perLeaf(func() {
			heal()
			f.back = w.until("all are back", func() bool { return aliveAt(w.nodes, len(w.nodes)) })
			time.Sleep(30*time.Second - f.back)
		})
		if !aliveAt(w.nodes, len(w.nodes)) {
			t.Error("some nodes failed again after the partition healed")
		}
		for i, now := range homesOf(leaves) {
			if now != homes[i] {
				f.rehomed++
			}
		}

		f.homeKilled = perLeaf(func() {
			members[2].process.Kill()
			members = slices.Delete(members, 2, 3)
			f.crash = w.until("the crash is known", func() bool { return list(members, []*node{w.named("hub2")}, cluster.Failed) })
			time.Sleep(30*time.Second - f.crash)
		})
		if !aliveAt(w.running(), len(w.nodes)-1) {
			t.Error("leaves were listed as failed when one home crashed")
		}
		for _, leaf := range leaves[:min(leafCount, 20)] {
			must(t, members[0].Mail.Send(t.Context(), leaf.Name(), "", nil))
		}
	})
	t.Logf("%d leaves on %d members: %+v", leafCount, memberCount, f)
	return f
}

// PARLEY_TEST_COUNT sets the number of leaves in the large run. A thousand need about 15 GB and twenty minutes,
// because each verifies every other's certificate.
func TestCrowdVanishesAndReturns(t *testing.T) {
	testwait.LongOnly(t)
	members, few, many := testwait.Size(4, 10), testwait.Size(20, 30), testwait.Size(40, 150)
	if size := testwait.Count(0); size > 0 {
		members, few, many = 10, size/10, size
	}
	none, small, large := measureCrowd(t, members, 0), measureCrowd(t, members, few), measureCrowd(t, members, many)
	if large.failed > 10*time.Second || large.back > 30*time.Second {
		t.Errorf("leaves failed after %v and returned after %v, want at most 10s and 30s", large.failed, large.back)
	}
	if large.comeBack > small.comeBack*3/2 {
		t.Errorf("the return costs each of %d leaves %d bytes, and each of %d leaves %d", few, small.comeBack, many, large.comeBack)
	}
	if large.rehomed > many/20 {
		t.Errorf("%d leaves have changed their homes", large.rehomed)
	}
	if large.gossip > none.gossip*6/5 || large.tag > none.tag+time.Second {
		t.Errorf("with leaves the members have %+v, want about the same gossip and tag delay as without: %+v", large, none)
	}
}

// An idle leaf does not keep contacting members that accept no leaves or have failed.
func TestIdleLeafIsQuiet(t *testing.T) {
	testwait.LongOnly(t)
	for _, homes := range []int{1, 2} {
		t.Run(fmt.Sprint(homes, " homes"), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.meter = new(atomic.Int64)
				w.members(homes)
				w.member("server1", noHome)
				w.member("server2", noHome)
				w.member("gone").process.Kill()
				leaves := []*node{w.leaf("a"), w.leaf("b"), w.leaf("c")}
				time.Sleep(2 * time.Minute)
				before := w.meter.Load()
				time.Sleep(2 * time.Minute)
				if rate := (w.meter.Load() - before) / 120 / int64(len(leaves)); rate > 150 {
					t.Errorf("got %d bytes per second, want at most 150", rate)
				}
				late := w.member("late")
				w.within(3*time.Second, "a new member is the second home", func() bool {
					return homes == 2 || late.Cluster.Reach().Guests == len(leaves)
				})
			})
		})
	}
}
