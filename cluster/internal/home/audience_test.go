package home

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func zone(name string) wire.Selector {
	return wire.Selector{Kind: wire.SelectTag, Text: "zone=" + name}
}

func (p *peer) add(selectors ...wire.Selector) {
	p.send(wire.FrameWant, wire.Want{Number: 2, Add: selectors}.Append(nil))
}

func TestSelectiveLeafGetsMembersAndMatchingLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		a, b, c := record("a", 3, asLeaf), record("b", 4, asLeaf, inZone("east")), record("c", 5, asLeaf)
		f.store(a, b, c, record("b", 6, asLeaf))
		p := f.follow(record("self", 2, asLeaf), wire.LeafNamed("a"), zone("east"))
		p.wantEntries("home alive record", "a alive record", "b alive record", "b alive record")
		f.store(failed(a), failed(c), record("m", 7))
		p.wantEntries("a down", "m alive record")

		c = updated(c, inZone("east"))
		f.store(c)
		p.wantEntries("c alive record")
		c = updated(c, inZone("west"))
		f.store(c)
		p.wantEntries("c alive record") // so that the leaf learns that c no longer matches
		f.store(updated(c))
		p.wantEntries()
	})
}

func TestNewSelectorSendsOnlyTheLeavesThatTheClientLacks(t *testing.T) {
	run(t, func(f *fixture) {
		self, east := record("self", 2, asLeaf, inZone("east")), inZone("east")
		f.store(self, record("a", 3, asLeaf, east), record("b", 4, asLeaf, east), record("c", 5, asLeaf), record("m", 6, east))
		p := f.follow(self, wire.LeafNamed("a"))
		p.frames.take()
		p.add(zone("east"))
		p.wantEntries("b alive record")
		p.add(wire.LeafNamed("b"))
		p.wantEntries()
		p.add(wire.EveryLeaf)
		p.wantEntries("c alive record")
		p.add(wire.LeafNamed("c"))
		p.wantEntries()
	})
}

func TestWantIsAnsweredOnceAfterItsEntries(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("a", 3, asLeaf), record("b", 4, asLeaf), failed(record("c", 5, asLeaf)), left(record("d", 6, asLeaf)), left(record("e", 7, asLeaf)))
		p := f.follow(record("self", 2, asLeaf), wire.LeafNamed("self"))
		f.want("frames", p.kinds(), []byte{wire.FrameWelcome, wire.FrameEntry, wire.FrameListed, wire.FrameAnswer})
		p.add()
		sleep(heartbeat)
		f.want("answers", p.take(wire.FrameAnswer), [][]byte{wire.Answer{Number: 2, Alive: 3, Left: 2, Failed: 1}.Append(nil)})
	})
}

func TestEmptyWantSelectsNoLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("a", 3, asLeaf))
		p := f.connect(record("self", 2, asLeaf))
		p.add()
		p.send(wire.FrameFollow, nil)
		p.wantEntries("home alive record")
	})
}

func TestSelectiveClientGetsPresumedFailuresOfLeavesOnly(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(presumed(record("a", 3, asLeaf)), presumed(record("m", 4)))
		f.follow(record("self", 2, asLeaf), wire.EveryLeaf).wantEntries("home alive record", "a down record")
	})
}

func TestSharedSearchLastsUntilItsLastClientDropsIt(t *testing.T) {
	run(t, func(f *fixture) {
		first, second := f.follow(record("first", 2, asLeaf), zone("east")), f.follow(record("second", 3, asLeaf), zone("east"))
		first.send(wire.FrameWant, wire.Want{Number: 2, Drop: []wire.Selector{zone("east")}}.Append(nil))
		gone := record("gone", 5, asLeaf, inZone("east"))
		f.store(gone)
		f.store(updated(gone, inZone("west")))
		first.frames.take()
		second.frames.take()

		f.store(record("a", 4, asLeaf, inZone("east")), record("b", 6, asLeaf, inZone("east")))
		first.wantEntries()
		second.wantEntries("a alive record", "b alive record")
		first.add(zone("east"))
		first.wantEntries("a alive record", "b alive record")

		first.hangUp()
		second.hangUp()
		f.locked(func() { f.want("remaining state", len(f.server.audience.clients)+len(f.server.audience.matching), 0) })
	})
}

func TestSelectiveObserverFollowsOnlyMatchingLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 3, asLeaf, inZone("east"))
		f.store(failed(record("m", 5)))
		o := f.follow(record("o", 2, asObserver), zone("east"))
		o.wantEntries("m down record")
		p := f.join(a)
		f.join(record("b", 4, asLeaf))
		o.wantEntries("a alive record list")
		p.send(wire.FrameRecord, updated(a, inZone("west")).Raw)
		o.wantEntries("a alive record list")
		p.hangUp()
		o.wantEntries()
	})
}

func TestSelectorsOfAClientAreLimited(t *testing.T) {
	many := func(count int, selector func(string) wire.Selector) (selectors []wire.Selector) {
		for i := range count {
			selectors = append(selectors, selector(fmt.Sprint("n", i)))
		}
		return selectors
	}
	run(t, func(f *fixture) {
		names, searches := f.connect(record("a", 2, asLeaf)), f.connect(record("b", 3, asLeaf))
		names.add(many(wire.MaxSelectors, wire.LeafNamed)...)
		names.wantWelcome()
		names.add(wire.LeafNamed("extra"))
		names.wantEnd(true)

		searches.add(many(wire.MaxSearches, zone)...)
		searches.add(wire.LeafNamed("extra"))
		searches.wantWelcome()
		searches.add(zone("extra"))
		searches.wantEnd(true)
	})
}
