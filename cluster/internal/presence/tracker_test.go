package presence

import (
	"runtime"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestNewerHomeListAndDiscardingFormerReportsAreAtomic(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		r, former, next := leaf("a"), f.listedHome("former"), f.listedHome("next")
		f.send(former, alive(r, "former"))

		formerReports := make(chan bool, 1)
		f.Roster.Changes.Subscribe(func(roster.Change) {
			// A waiting reader gets the lock as soon as it is released.
			go func() {
				f.Roster.RLock()
				defer f.Roster.RUnlock()
				formerReports <- former.Alive[r.Key]
			}()
			for range 100 {
				runtime.Gosched()
			}
		})
		f.send(next, wire.Entry{Key: r.Key, Alive: true, Record: r.Raw, HomeList: wire.HomeList{Number: 2, Homes: []string{"next"}}.Append(nil)})
		f.want("a reader saw the new list with the former home's report", <-formerReports, false)
	})
}

func TestHomeListAppliesOnlyToAKnownLeafAndOnlyIfNewer(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		f.node.Store(member("member"), leaf("leaf").WithHomeList(wire.HomeList{Number: 2}))
		version := f.Roster.Version()
		f.locked(func() {
			for _, name := range []string{"unknown", "member", "leaf"} {
				f.ApplyHomeListLocked(keyOf(name), wire.HomeList{Number: 2})
			}
		})
		f.want("version", f.Roster.Version(), version)
	})
}

func TestStaleAndExcessReportsAreCountedAndDiscarded(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h, known := f.listedHome("home"), member("known")
		f.node.Store(known, peer(wirefmt.Metadata{Name: "known", Instance: 2, Epoch: 2}), peer(wirefmt.Metadata{Name: "stale", Instance: 2, Epoch: 2}))
		f.fill()
		for _, r := range []*roster.Record{member("stale"), member("excess")} {
			f.send(h, alive(r))
			f.wantStatus(r, "")
			f.want(r.Name+" is reported", f.isReported(r), false)
		}
		f.send(h, alive(known)) // neither rule applies to a known instance
		f.want("stale", f.Roster.Rejected.Stale.Load(), uint64(1))
		f.want("full", f.Roster.Rejected.Full.Load(), uint64(1))
	})
}

func TestOnlyANewerRecordTurnsAMemberIntoALeaf(t *testing.T) {
	for stamp, want := range map[uint64]roster.Status{4: roster.Failed, 5: roster.Failed, 6: roster.Alive} {
		run(t, asMember, func(f *fixture) {
			md := wirefmt.Metadata{Name: "a", Instance: 1, Epoch: 1}
			f.node.Store(parttest.Signed(md, 5).With(roster.Failed))
			md.Leaf = true
			f.send(f.listedHome("home"), alive(parttest.Signed(md, stamp), "home"))
			f.wantStatus(leaf("a"), want)
		})
	}
}

func TestOwnLeafStaysAliveWhileThisHomeVouchesForIt(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		r := leaf("a")
		f.locked(func() { f.ApplyReportLocked(r) })
		time.Sleep(grace / 2)
		f.locked(func() { f.conns.Leaves[r.Key] = &homeconn.Guest{Vouched: true} })
		time.Sleep(2 * grace)
		f.wantStatus(r, roster.Alive)
	})
}

func TestNewLeafFailsTheMembersThatNoHomeReports(t *testing.T) {
	for isLeaf, want := range map[bool]roster.Status{true: roster.Failed, false: roster.Alive} {
		run(t, wirefmt.Metadata{Leaf: !isLeaf}, func(f *fixture) {
			f.node.Store(member("a"))
			f.switchRole(isLeaf)
			time.Sleep(2 * grace)
			f.wantStatus(member("a"), want)
			f.wantStatus(f.Roster.Self(), roster.Alive)
		})
	}
}

func TestRemovalForgetsReportsAndTheGracePeriod(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		reported, unreported, h := leaf("reported"), leaf("unreported"), f.listedHome("home")
		f.send(h, alive(reported, "home"))
		f.locked(func() {
			f.ApplyReportLocked(unreported)
			f.Roster.RemoveLocked(reported, unreported)
		})
		f.want("reported", f.isReported(reported), false)
		f.node.Store(unreported)
		time.Sleep(2 * grace)
		f.wantStatus(unreported, roster.Alive)
	})
}
