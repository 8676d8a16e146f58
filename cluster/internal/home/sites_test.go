package home

import (
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func (p *peer) moveTo(site uint64) {
	p.send(wire.FrameSite, wire.Site{Leaf: "ignored", ID: site}.Append(nil))
}

// report delivers the site of another home's leaf.
func (f *fixture) report(leaf string, site uint64) {
	f.want("error", f.server.Conns.Frames.Handle(nil, wire.FrameSite, wire.Site{Leaf: leaf, ID: site}.Append(nil)), nil)
	sleep(0)
}

func (p *peer) neighbors() (lists [][]string) {
	for _, body := range p.take(wire.FrameNeighbors) {
		names, err := wire.ParseNeighbors(body)
		p.f.want("error", err, nil)
		lists = append(lists, slices.Sorted(slices.Values(names)))
	}
	return lists
}

func (p *peer) sites() (sites []wire.Site) {
	for _, body := range p.take(wire.FrameSite) {
		site, _ := wire.ParseSite(body)
		sites = append(sites, site)
	}
	return sites
}

func TestLeafIsToldWhenItsNeighborsChange(t *testing.T) {
	run(t, func(f *fixture) {
		a, b := f.join(record("a", 2, asLeaf)), f.join(record("b", 3, asLeaf))
		a.moveTo(7)
		f.want("alone", a.neighbors(), "[[a]]")
		b.moveTo(7)
		b.moveTo(7)
		f.want("b arrived", a.neighbors(), "[[a b]]")
		b.moveTo(0)
		f.want("b left", a.neighbors(), "[[a]]")
		b.frames.take()
		f.store(record("c", 4, asLeaf))
		f.report("c", 7)
		f.want("another home's leaf arrived", a.neighbors(), "[[a c]]")
		f.want("without a site", b.neighbors(), "[]")
		a.hangUp()
		b.moveTo(7)
		f.want("a may be asleep", b.neighbors(), "[[a b c]]")
	})
}

func TestOnlyListedLeavesHaveASite(t *testing.T) {
	run(t, func(f *fixture) {
		a := f.join(record("a", 2, asLeaf))
		a.moveTo(7)
		f.join(record("tool", 3, asLeaf, asObserver)).moveTo(7)
		f.connect(record("m", 4)).moveTo(7)
		f.report("unknown", 7)
		f.want("neighbors", a.neighbors(), "[[a]]")
		f.want("a truncated site fails", f.server.Conns.Frames.Handle(nil, wire.FrameSite, nil) != nil, true)
		f.want("error for another protocol", f.server.Conns.Frames.Handle(nil, wire.FrameAnswer, nil), nil)
	})
}

func TestLargeSiteGetsAnEmptyListOnce(t *testing.T) {
	run(t, func(f *fixture) {
		a, others := f.join(record("a", 2, asLeaf)), manyLeaves(wire.MaxNeighbors+1)
		a.moveTo(7)
		f.store(others...)
		for _, r := range others[2:] {
			f.report(r.Name, 7)
		}
		lists := a.neighbors()
		f.want("names at the limit", len(lists[len(lists)-1]), wire.MaxNeighbors)
		f.report(others[1].Name, 7)
		f.want("above the limit", a.neighbors(), "[[]]")
		f.report(others[0].Name, 7)
		f.want("further above", a.neighbors(), "[]")
	})
}

func TestWatchingMemberGetsTheSitesOfThisHomesLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, asLeaf)
		f.join(a).moveTo(7)
		o, m := f.follow(record("o", 3, asObserver)), f.connect(record("m", 4))
		f.want("before the list", m.sites(), "[]")
		m.send(wire.FrameFollow, nil)
		f.want("after the list", m.sites(), "[{a 7}]")

		b := f.connect(record("b", 5, asLeaf))
		b.moveTo(8)
		f.want("new site", m.sites(), "[{b 8}]")
		b.listHomes(1, "home")
		f.want("again once b is listed", m.sites(), "[{b 8}]")

		f.store(updated(a), record("a", 6, asLeaf))
		f.join(record("c", 7, asLeaf))
		f.want("after other changes", m.sites(), "[]")
		f.want("for an observer", o.sites(), "[]")
	})
}

func TestSitesOfLeavesThatAreGoneAreSwept(t *testing.T) {
	run(t, func(f *fixture) {
		unlisted, gone := f.connect(record("unlisted", 2, asLeaf)), record("gone", 3, asLeaf)
		unlisted.moveTo(7)
		f.store(gone, record("kept", 4, asLeaf))
		f.report("gone", 7)
		f.report("kept", 7)
		f.locked(func() { f.Roster.RemoveLocked(gone) })
		unlisted.frames.take()
		// The first sweep saw one site, so the next follows once there are more than 2+MaxNeighbors.
		others := manyLeaves(wire.MaxNeighbors + 1)
		f.store(others...)
		for i := range wire.MaxNeighbors {
			f.report(fmt.Sprint("leaf", i), 8)
		}
		f.want("before the sweep", unlisted.neighbors(), "[]")
		f.report(others[wire.MaxNeighbors].Name, 8)
		f.want("after the sweep", unlisted.neighbors(), "[[kept unlisted]]")
	})
}

func TestSitesAreWrittenInBatches(t *testing.T) {
	run(t, func(f *fixture) {
		f.join(record("a", 2, asLeaf)).moveTo(7)
		f.join(record("b", 3, asLeaf)).moveTo(7)
		c := f.client(record("m", 4))
		f.server.admitClient(c, nil)
		f.server.startFeed(c, new(wire.Follow))
		f.server.appendEntries(nil, c)
		added := func(written int) int { return len(f.server.Writers[0](make([]byte, written), c)) - written }
		size := len(control.AppendFrame(nil, wire.FrameSite, wire.Site{Leaf: "a"}.Append(nil)))
		f.want("bytes added", []int{added(feedBatch), added(feedBatch - 1), added(0), added(0)}, []int{0, size, size, 0})
	})
}
