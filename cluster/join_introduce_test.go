package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// forEachSecurityMode runs test with unsecured nodes, secured nodes, and nodes with large certificates.
func forEachSecurityMode(t *testing.T, test func(t *testing.T, start func(name string, options ...option) *Node)) {
	t.Run("unsecured", func(t *testing.T) {
		simulated(t, func(t *testing.T) {
			test(t, func(name string, options ...option) *Node { return start(t, name, options...) })
		})
	})
	t.Run("secured", func(t *testing.T) {
		simulated(t, func(t *testing.T) {
			w := newPKI(t)
			test(t, func(name string, options ...option) *Node { return w.start(t, name, options...) })
		})
	})
	t.Run("large certificates", func(t *testing.T) {
		simulated(t, func(t *testing.T) {
			w := newPKI(t)
			test(t, func(name string, options ...option) *Node { return w.startLarge(t, name, options...) })
		})
	})
}

func settledCluster(t *testing.T, size int, start func(string, ...option) *Node) []*Node {
	nodes := []*Node{start("m0")}
	for i := 1; i < size; i++ {
		nodes = append(nodes, start(fmt.Sprint("m", i)))
		join(t, nodes[i], nodes[0])
	}
	converge(t, nodes...)
	time.Sleep(2 * time.Second)
	return nodes
}

// checkListed fails unless n and each of the others list one another's current instances as alive.
func checkListed(t *testing.T, n *Node, others ...*Node) {
	t.Helper()
	lists := func(a, b *Node) bool { r := a.roster.Current(b.name); return r.Alive() && r.Key == b.key }
	for _, other := range others {
		if !lists(other, n) || !lists(n, other) {
			t.Errorf("%s lists %s: %v; the reverse: %v; want both true", other.name, n.name, lists(other, n), lists(n, other))
		}
	}
}

func TestJoinWaitsUntilMembersListTheNode(t *testing.T) {
	forEachSecurityMode(t, func(t *testing.T, start func(string, ...option) *Node) {
		members := settledCluster(t, 8, start)
		seed := members[0].Addr()
		for name, join := range map[string]func(*Node) error{
			"Join":      func(n *Node) error { _, err := n.Join(t.Context(), seed); return err },
			"JoinWait":  func(n *Node) error { return n.JoinWait(t.Context(), seed) },
			"Bootstrap": func(n *Node) error { _, err := n.Bootstrap(t.Context(), seed); return err },
		} {
			// The second instance follows a graceful leave, and the third one a crash.
			for run := range 3 {
				n := start(name)
				begun := time.Now()
				must(t, join(n))
				checkListed(t, n, members...)
				if took := time.Since(begun); took > 90*time.Millisecond {
					t.Errorf("%s of instance %d took %v, want at most 90ms (no wait for gossip)", name, run, took)
				}
				if run == 1 {
					must(t, n.Close())
				} else {
					must(t, n.Leave(t.Context()))
				}
				time.Sleep(10 * time.Millisecond)
			}
			time.Sleep(15 * time.Second)
		}
	})
}

func TestConcurrentJoinsWaitForEachOther(t *testing.T) {
	forEachSecurityMode(t, func(t *testing.T, start func(string, ...option) *Node) {
		joined := settledCluster(t, 4, start)
		var mu sync.Mutex
		var joins []func()
		for i, seed := range joined {
			n := start(fmt.Sprint("new", i), func(c *Config) { c.Profile = LAN })
			joins = append(joins, func() {
				if _, err := n.Join(t.Context(), seed.Addr()); err != nil {
					t.Error(err)
				}
				mu.Lock()
				defer mu.Unlock()
				checkListed(t, n, joined...)
				joined = append(joined, n)
			})
		}
		var wg sync.WaitGroup
		for _, join := range joins {
			wg.Go(join)
		}
		wg.Wait()
	})
}

// A node that has been in another cluster for a while has no alive message left in memberlist's queue.
func TestJoinIntroducesALongRunningNode(t *testing.T) {
	simulated(t, func(t *testing.T) {
		members := settledCluster(t, 8, func(name string, _ ...option) *Node { return start(t, name) })
		pair := startCluster(t, "a", "b")
		time.Sleep(10 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		_, err := pair[0].Join(ctx, members[0].Addr())
		must(t, err)
		checkListed(t, pair[0], members...)
	})
}

func TestDeadMemberDelaysAJoinByLessThanASecond(t *testing.T) {
	simulated(t, func(t *testing.T) {
		wan := func(c *Config) { c.Profile = WAN }
		members := settledCluster(t, 5, func(name string, _ ...option) *Node { return start(t, name, wan) })
		must(t, members[4].Close())

		n, begun := start(t, "new", wan), time.Now()
		join(t, n, members[0])
		if took := time.Since(begun); took > time.Second {
			t.Errorf("Join took %v, want at most 1s", took)
		}

		hurried := start(t, "hurried", wan)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := hurried.Join(ctx, members[0].Addr()); err != nil {
			t.Errorf("Join failed at the deadline although the seed had accepted the node: %v", err)
		}
		checkListed(t, hurried, members[:4]...)

		observer := start(t, "observer", wan, func(c *Config) { c.Observer = true })
		begun = time.Now()
		join(t, observer, members[0])
		if took := time.Since(begun); took > 50*time.Millisecond {
			t.Errorf("an observer's Join took %v, want at most 50ms", took)
		}
	})
}

// memberlist ignores later alive messages with the same incarnation, so the introduction must carry the real versions.
func TestIntroductionHasMemberlistVersions(t *testing.T) {
	simulated(t, func(t *testing.T) {
		members := settledCluster(t, 8, func(name string, _ ...option) *Node { return start(t, name) })
		n := start(t, "new", func(c *Config) {
			c.hooks.memberlist = func(m *memberlist.Config) { m.DelegateProtocolMax = 77 }
		})
		join(t, n, members[0])
		checkListed(t, n, members...)
		for _, member := range members {
			for _, peer := range member.ml.Members() {
				if peer.Name == n.key && peer.DMax != 77 {
					t.Errorf("%s has delegate version %d, want 77", member.name, peer.DMax)
				}
			}
		}
	})
}
