package home

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// otherHome returns the name of a home that ranks above or below this node for the leaf "a".
func otherHome(isPreferred bool) string {
	for i := range 10000 {
		if name := fmt.Sprint("other", i); homeconn.Rank(name, "a") < homeconn.Rank("home", "a") == isPreferred {
			return name
		}
	}
	panic("no name has the wanted rank")
}

func TestFullHomeDisplacesOnlyALeafThatAPreferredHomeKeeps(t *testing.T) {
	a, b := record("a", 2, asLeaf), record("b", 3, asLeaf)
	better, worse := otherHome(true), otherHome(false)
	for name, test := range map[string]struct {
		arrange     func(*fixture, *peer)
		isDisplaced bool
	}{
		"kept by the preferred home": {func(f *fixture, _ *peer) { f.watch(better, a) }, true},
		"kept by a lower home":       {func(f *fixture, _ *peer) { f.watch(worse, a) }, false},
		"lost by the preferred home": {func(f *fixture, _ *peer) { f.watch(better) }, false},
		"the new leaf has a home":    {func(f *fixture, _ *peer) { f.watch(better, a, b) }, false},
		"the preferred home is no longer listed": {func(f *fixture, p *peer) {
			p.listHomes(2, "home", worse)
			f.watch(better, a)
		}, false},
		"the preferred home is late": {func(f *fixture, _ *peer) {
			go f.watch(better, a).Run(control.Handler{Late: func() {}})
			sleep(time.Second)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.server.MaxLeaves = 1
				spare := f.join(a, better, worse)
				test.arrange(f, spare)
				f.want("the new leaf is admitted", !f.connect(b).closed.Load(), test.isDisplaced)
				f.want("the old leaf is displaced", spare.closed.Load(), test.isDisplaced)
			})
		})
	}
}

func TestShortageOfFilesCountsAsFull(t *testing.T) {
	run(t, func(f *fixture) {
		a, b := record("a", 2, asLeaf), record("b", 3, asLeaf)
		f.join(a, otherHome(true))
		f.shortage = errors.New("too many open files")
		f.connect(b).wantRefusal(wire.RefusedTemporarily, "too many open files")
		f.watch(otherHome(true), a)
		f.connect(b).wantWelcome()
	})
}

func TestSearchForASpareSkipsLeavesWithoutAnotherHome(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		f.join(a, otherHome(true))
		f.watch(otherHome(true), a)
		f.locked(func() {
			for _, r := range manyLeaves(maxSparesChecked - 1) {
				f.server.spares[r.Key] = f.client(r)
			}
			for range 20 { // each search uses another order
				f.want("found", f.server.findSpareLocked() == f.server.leaves[a.Key], true)
			}
		})
	})
}

func TestReplacedConnectionDoesNotBecomeASpare(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		f.connect(a)
		f.locked(func() {
			f.server.noteHomesLocked(f.client(a), []string{otherHome(true)})
			f.want("spares", len(f.server.spares), 0)
		})
	})
}
