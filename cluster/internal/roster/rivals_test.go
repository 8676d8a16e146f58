package roster_test

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

func TestHighestRankedRivalIsRememberedWithoutBeingStored(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		for _, step := range []struct {
			r              *roster.Record
			isRival, isTop bool
		}{
			{instance("other", 9), false, false},
			{signed(metadata{Name: "self", Instance: 9, Observer: true}, 1), false, false},
			{instance("self", 4), true, false},
			{instance("self", 7), true, true},
			{instance("self", 6), true, false},
			{instance("self", 8), true, true},
		} {
			next := f.NextRival()
			f.locked(func() { f.want(step.r.Key+" is a rival", f.NoteRivalLocked(step.r), step.isRival) })
			f.want(step.r.Key+" is signaled", isSignaled(next), step.isTop)
		}
		f.want("rivals", names(f.Rivals()), "self")
		f.want("instance", f.Rivals()[0].Instance, uint64(8))

		self := *f.Self()
		self.Epoch = 9
		f.node.Store(&self)
		f.want("rivals after this node raised its epoch", names(f.Rivals()), "")
	})
}

func TestOnlyALiveInstanceWithThisNodesNameIsARival(t *testing.T) {
	for _, c := range []struct {
		r    *roster.Record
		want bool
	}{
		{instance("self", 4), true},
		{signed(metadata{Name: "self", Instance: 6, Leaving: true}, 1), false},
		{member("other"), false},
	} {
		run(t, metadata{}, func(f *fixture) {
			next := f.NextRival()
			f.apply(c.r)
			f.want(c.r.Key+" is signaled", isSignaled(next), c.want)
			f.want(c.r.Key+" is a rival", len(f.Rivals()) > 0, c.want)
		})
	}
}

func TestObserverHasNoRivals(t *testing.T) {
	run(t, metadata{Observer: true}, func(f *fixture) {
		r := instance("self", 6)
		f.apply(r)
		f.locked(func() { f.want("is a rival", f.NoteRivalLocked(r), false) })
		f.want("rivals", names(f.Rivals()), "")
	})
}
