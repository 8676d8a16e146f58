package share

import (
	"math"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// spreadOver traces a change from the first peer. It returns how many times each peer receives it, the depth of the
// tree and its largest fanout. view returns the ring as an instance sees it.
func spreadOver(all []Peer, view func(instance uint64) ring) (got map[uint64]int, steps, widest int) {
	got = make(map[uint64]int)
	var cover func(a arc, step int)
	cover = func(a arc, step int) {
		hops := split(a, view(a.from).within(a), func(p Peer) bool { return p.Writes })
		widest = max(widest, len(hops))
		for _, h := range hops {
			got[h.to.Instance]++
			steps = max(steps, step)
			cover(arc{h.to.Instance, h.span}, step+1)
		}
	}
	cover(arc{all[0].Instance, wholeRing}, 1)
	return got, steps, widest
}

func TestTreeReachesEachPeerOnce(t *testing.T) {
	rnd := testwait.Rand(t.Name())
	for _, c := range []struct {
		nodes, steps int
		writing      float64
	}{{1, 0, 1}, {2, 1, 1}, {9, 1, 1}, {73, 2, 1}, {1000, 4, 1}, {1000, 4, 0.1}, {100, 1, 0}} {
		all := []Peer{{Instance: rnd.Uint64()}, {Instance: 0}, {Instance: math.MaxUint64}}[:min(3, c.nodes)]
		for len(all) < c.nodes {
			all = append(all, Peer{Instance: rnd.Uint64()})
		}
		for i := range all {
			all[i].Writes = rnd.Float64() < c.writing
		}
		whole := newRing(slices.Clone(all))
		got, steps, widest := spreadOver(all, func(uint64) ring { return whole })
		for _, p := range all[1:] {
			if got[p.Instance] != 1 {
				t.Fatalf("%+v: %x got the change %d times, want 1", c, p.Instance, got[p.Instance])
			}
		}
		if len(got) != c.nodes-1 || steps > c.steps || c.writing == 1 && widest > fanout {
			t.Errorf("%+v: reached %d peers in %d steps with fanout %d, want all peers within the limits", c, len(got), steps, widest)
		}
	}
}

func TestTreeTerminatesWithoutDuplicatesWhenViewsDiffer(t *testing.T) {
	rnd := testwait.Rand(t.Name())
	all := make([]Peer, 300)
	for i := range all {
		all[i] = Peer{Instance: rnd.Uint64(), Writes: true}
	}
	got, _, _ := spreadOver(all, func(uint64) ring {
		return newRing(slices.DeleteFunc(slices.Clone(all), func(Peer) bool { return rnd.IntN(10) == 0 }))
	})
	for instance, times := range got {
		if times > 1 {
			t.Errorf("%x got the change %d times, want at most 1", instance, times)
		}
	}
	if len(got) < len(all)*3/4 {
		t.Errorf("only %d of %d peers got the change, want at least three quarters", len(got), len(all))
	}
}

func TestPowerSavingWriterIsChosenLast(t *testing.T) {
	r := ring{{Name: "resting", Writes: true, Leaf: true, SavesPower: true}, {Name: "awake", Writes: true, Leaf: true}}
	for range 50 {
		if p, _ := r.anyWriter(); p.Name != "awake" {
			t.Fatalf("anyWriter chose %q, want awake", p.Name)
		}
	}
}
