//go:build integration

package state

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

var ownedKeys = parley.MapOptions{Owned: true}

// startOwners starts nodes that each set a key with their own name, and waits until all nodes have all keys.
func (w *world) startOwners(names ...string) (nodes []node) {
	for _, name := range names {
		n := w.openFlags(w.bare(name), ownedKeys)
		must(w.t, n.flags.Set(name, "1"))
		nodes = append(nodes, n)
	}
	for _, name := range names {
		w.within(5*time.Second, "all have "+name, have(nodes, name, "1"))
	}
	return nodes
}

func TestOwnedKeysAreRemovedWithTheirOwner(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startOwners("a", "closes", "reopens", "leaves", "restarts", "fails")
		a := nodes[:1]
		watched := w.follow(nodes[0].flags, "")
		watched("a=1 closes=1 fails=1 leaves=1 reopens=1 restarts=1 ready")

		must(t, nodes[1].flags.Close())
		if err := nodes[1].flags.Set("k", "v"); !errors.Is(err, cluster.ErrClosed) {
			t.Errorf("Set after Close returned %v, want ErrClosed", err)
		}
		w.within(time.Second, "the key of a closed map is removed", have(nodes, "closes", ""))
		must(t, nodes[2].flags.Close())
		must(t, w.openFlags(nodes[2].Node, ownedKeys).flags.Set("again", "1"))
		w.within(5*time.Second, "the key of a reopened map arrives", have(a, "again", "1"))
		w.Stop("leaves")
		w.within(time.Second, "the key of a node that left is removed", have(a, "leaves", ""))
		w.Kill("restarts")
		w.openFlags(w.bare("restarts"), ownedKeys)
		w.within(time.Second, "the key of a restarted node is removed", have(a, "restarts", ""))
		w.Kill("fails")
		w.Converge()
		time.Sleep(time.Second)
		watched("-closes -reopens again=1 -leaves -restarts -fails")
		time.Sleep(time.Minute)
		watched("")
	})
}

func TestSeveralOwnersOfOneKey(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startOwners("a", "b")
		b := nodes[1].flags
		if err := b.Delete("a"); err == nil || !strings.Contains(err.Error(), `"a" belongs to a`) {
			t.Errorf("deleting another node's key returned %v, want an error that names the owner", err)
		}
		must(t, b.Delete("nobody's"))
		must(t, b.Set("a", "2"))
		w.within(time.Second, "the later write is visible", hasExactly("a:2 b:1", nodes...))
		must(t, b.Delete("a"))
		w.within(time.Second, "the earlier write is visible again", hasExactly("a:1 b:1", nodes...))
	})
}

// The map stays busy, so the nodes cannot compare digests.
func TestOwnedKeysReturnAfterAPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.SetLinks(parleytest.Link{RoundTrip: 40 * time.Millisecond})
		nodes := w.startOwners("a", "b", "c", "d")
		c := nodes[2].flags
		must(t, c.Set("c-deleted", "1"))
		time.Sleep(time.Second)
		watched := w.follow(nodes[0].flags, "c-")
		w.Cut("c", "d")
		w.Converge()
		w.within(time.Second, "the other half's keys are removed", hasExactly("a:1 b:1", nodes[:2]...))
		must(t, c.Delete("c-deleted"))
		must(t, c.Set("c-new", "1"))
		time.Sleep(time.Minute)

		w.Heal()
		writes := 0
		w.within(30*time.Second, "the keys return", func() bool {
			writes++
			must(t, nodes[1].flags.Set("busy", fmt.Sprint(writes)))
			return have(nodes, "a", "1")() && have(nodes, "c", "1")() && have(nodes, "d", "1")()
		})
		watched("c-deleted=1 ready -c-deleted c-new=1")
	})
}

func TestLeafOwnsKeys(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		w.SetDialable("leaf", false)
		nodes := w.startOwners("a", "b", "leaf")
		if m, _ := nodes[0].Cluster.Member("leaf"); !m.Leaf {
			t.Fatal("the node is not a leaf")
		}
		w.Kill("leaf")
		w.Converge()
		w.within(time.Second, "the leaf's key is removed", hasExactly("a:1 b:1", nodes[:2]...))
	})
}

func TestObserverOnlyReadsOwnedKeys(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.startOwners("a")
		n, err := parley.Start(w.Config(parley.Config{Name: "observer", Cluster: cluster.Config{Observer: true}}))
		must(t, err)
		observer := w.openFlags(n, ownedKeys)
		must(t, n.Join(t.Context()))
		must(t, observer.flags.Synced(w.timeout(time.Minute)))
		if err := observer.flags.Set("k", "v"); err == nil || !hasExactly("a:1", observer)() {
			t.Errorf("Set returned %v and the map is %v, want an error and only a's key", err, observer.all())
		}
	})
}

func TestBusyOwnedMapTraffic(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		w.measureTraffic(func(w *world, nodes []node) func(int) int {
			for i, n := range nodes {
				must(t, n.flags.Close())
				nodes[i] = w.openFlags(n.Node, ownedKeys)
			}
			return mapWrites(w, nodes)
		})
	})
}
