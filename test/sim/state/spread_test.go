//go:build integration

package state

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func TestChangeReachesAllNodesOnceWithoutRepair(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(24)
		for i, writer := range nodes[:3] {
			must(t, writer.flags.Set("k", fmt.Sprint(i)))
			w.within(time.Second, "all have the change", have(nodes, "k", fmt.Sprint(i)))
		}
		time.Sleep(time.Minute)
		for i, n := range nodes {
			if s := n.stats(); s.Sent+s.Received != 3 || s.RepairBytes != 0 || s.Links != 0 || s.QueuedBytes != 0 {
				t.Errorf("n%d: got %+v, want 3 changes and no repairs, links or queued bytes", i, s)
			}
		}
	})
}

func TestChangeGoesAroundDeadNodes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(24)
		for _, n := range nodes[16:20] {
			w.Kill(n.Name())
		}
		must(t, nodes[0].flags.Set("k", "killed"))
		w.within(time.Second, "a change is routed around killed nodes", have(nodes[:16], "k", "killed"))

		w.Cut("n20", "n21", "n22", "n23")
		must(t, nodes[1].flags.Set("k", "vanished"))
		w.within(7*time.Second, "a change is routed around unreachable nodes", have(nodes[:16], "k", "vanished"))
	})
}

func TestHalvesAgreeAfterAPartition(t *testing.T) {
	for _, apart := range []int{1, 8} {
		t.Run(fmt.Sprint(apart, " of 16"), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.startAll(16)
				must(t, nodes[0].flags.Set("gone", "old"))
				w.within(time.Second, "all have the key", have(nodes, "gone", "old"))
				var names []string
				for _, n := range nodes[16-apart:] {
					names = append(names, n.Name())
				}
				w.Cut(names...)
				time.Sleep(time.Minute)
				must(t, nodes[15].flags.Set("right", "r"))
				must(t, nodes[15].flags.Set("both", "earlier"))
				time.Sleep(time.Second)
				must(t, nodes[0].flags.Set("both", "later"))
				must(t, nodes[0].flags.Delete("gone"))
				time.Sleep(time.Minute)

				w.Heal()
				w.Converge()
				want := map[string]string{"right": "r", "both": "later"}
				w.within(5*time.Second, "all agree", func() bool {
					for _, n := range nodes {
						if !maps.Equal(n.all(), want) {
							return false
						}
					}
					return true
				})
			})
		})
	}
}

func TestIdleStateCostsOnlyADigest(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(4)
		for i := range 1000 {
			must(t, nodes[i%4].flags.Set(fmt.Sprint(i), strings.Repeat("x", 1000)))
		}
		traffic := func() int {
			time.Sleep(time.Minute)
			before := w.Traffic()
			time.Sleep(5 * time.Minute)
			return (w.Traffic() - before) / 300 / len(nodes)
		}
		sharing := traffic()
		for _, n := range nodes {
			must(t, n.flags.Close())
		}
		if cost := sharing - traffic(); cost < 20 || cost > 100 {
			t.Errorf("an idle map of 1 MB costs a node %d bytes a second, want 20 to 100", cost)
		}
	})
}

func TestMissedChangeOfALargeMapIsCheap(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		for i := range 20_000 {
			must(t, nodes[0].flags.Set(fmt.Sprint(i), strings.Repeat("x", 100)))
		}
		time.Sleep(10 * time.Second)
		w.Cut("n1")
		w.Converge()
		must(t, nodes[0].flags.Set("missed", "1"))
		_, before := repairs(nodes)
		w.Heal()
		w.Converge()
		w.within(5*time.Second, "the change is repaired", have(nodes, "missed", "1"))
		if _, after := repairs(nodes); after-before > 20_000 {
			t.Errorf("the repair took %d bytes, want at most 20,000", after-before)
		}
	})
}

func TestLeaveDeliversTheLastChanges(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		w.SetLinks(parleytest.Link{RoundTrip: 400 * time.Millisecond, Rate: 8 << 20})
		for i := range 1000 {
			must(t, nodes[0].flags.Set(fmt.Sprint(i), strings.Repeat("x", 1000)))
		}
		must(t, nodes[0].Shutdown(w.timeout(time.Minute)))
		if got := len(nodes[1].all()) + len(nodes[2].all()); got != 2000 {
			t.Errorf("%d changes arrived, want 2000", got)
		}
	})
}

func TestManyStatesWithDifferentNodes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const count, states = 5, 100
		var nodes []*parley.Node
		for i := range count {
			nodes = append(nodes, w.bare(fmt.Sprint("n", i)))
		}
		var pairs [states][2]*parley.Map[int]
		for s := range pairs {
			for i := range pairs[s] {
				var err error
				pairs[s][i], err = parley.ShareMap[int](nodes[(s+i)%count], fmt.Sprint("state", s))
				must(t, err)
			}
		}
		time.Sleep(10 * time.Second)
		write := func(key string) (arrived func() bool) {
			for s, pair := range pairs {
				must(t, pair[0].Set(key, s))
			}
			return func() bool {
				for s, pair := range pairs {
					if got, ok := pair[1].Get(key); !ok || got != s {
						return false
					}
				}
				return true
			}
		}
		w.within(time.Second, "each state has its change", write("sent"))
		w.Cut("n0")
		w.Converge()
		arrived := write("missed")
		w.Heal()
		w.Converge()
		w.within(5*time.Second, "each state is repaired", arrived)
	})
}

func TestLeavesReadAndWrite(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("first", "1"))
		for _, name := range []string{"laptop1", "laptop2"} {
			w.SetDialable(name, false)
			leaf := w.start(name)
			must(t, leaf.flags.Synced(t.Context()))
			if !leaf.Cluster.Reach().Leaf || leaf.all()["first"] != "1" {
				t.Fatalf("%s is not a leaf, or has only %v", name, leaf.all())
			}
			nodes = append(nodes, leaf)
		}
		time.Sleep(10 * time.Second)
		for _, writer := range nodes {
			must(t, writer.flags.Set("k", writer.Name()))
			w.within(100*time.Millisecond, "all have the change", have(nodes, "k", writer.Name()))
		}
		if links := nodes[2].stats().Links; links != 1 {
			t.Errorf("a leaf sent its change over %d links, want 1", links)
		}

		w.Cut("laptop1")
		time.Sleep(time.Minute)
		must(t, nodes[2].flags.Set("offline", "1"))
		must(t, nodes[0].flags.Delete("first"))
		time.Sleep(time.Minute)
		w.Heal()
		w.Converge()
		w.within(5*time.Second, "all agree", func() bool { return have(nodes, "offline", "1")() && have(nodes, "first", "")() })

		for _, member := range nodes[:2] {
			must(t, member.flags.Close())
		}
		time.Sleep(5 * time.Second)
		must(t, nodes[3].flags.Set("k", "among leaves"))
		w.within(time.Second, "the other leaf has the change", have(nodes[2:], "k", "among leaves"))
	})
}

func TestUndeliveredChangeLeavesTimeForGoodbye(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		w.startAll(2)
		w.SetDialable("laptop", false)
		leaf := w.start("laptop")
		w.SetLinks(parleytest.Link{RoundTrip: 1500 * time.Millisecond}) // the goodbye waits for two round trips
		time.Sleep(30 * time.Second)
		w.Cut("laptop")
		must(t, leaf.flags.Set("k", "v"))
		ctx := w.timeout(4 * time.Second)
		err := leaf.Shutdown(ctx)
		if err == nil || !strings.Contains(err.Error(), "flags, so it may be lost") || ctx.Err() != nil {
			t.Errorf("Shutdown returned %v, want an error about the state before the deadline", err)
		}
	})
}
