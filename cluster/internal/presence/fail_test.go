package presence

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	graceEnd = grace + grace/12  // when an instance fails after its last report
	maxCheck = heartbeat * 5 / 4 // the longest time between two checks of direct traffic
)

// unreport stores r, and waits until its grace period has just ended. If isHeard, r sends traffic in the meantime.
func (f *fixture) unreport(r *roster.Record, isHeard bool) {
	f.locked(func() { f.ApplyReportLocked(r) })
	time.Sleep(grace)
	f.wantStatus(r, roster.Alive)
	if isHeard {
		f.net.hear()
	}
	time.Sleep(graceEnd - grace)
}

func (f *fixture) isListening() bool { return f.read(func() bool { return len(f.listening) > 0 }) }

func TestEvidenceThatKeepsAnUnreportedNodeAlive(t *testing.T) {
	observer := peer(wirefmt.Metadata{Name: "a", Leaf: true, Observer: true})
	for _, c := range []struct {
		name                         string
		self                         wirefmt.Metadata
		r                            *roster.Record
		hasHome, isHeard, isNeighbor bool
		want                         roster.Status
	}{
		{name: "silent leaf", self: asMember, r: leaf("a"), want: roster.Failed},
		{name: "heard leaf", self: asMember, r: leaf("a"), isHeard: true, want: roster.Alive},
		{name: "heard observer", self: asMember, r: observer, isHeard: true, want: ""},
		{name: "neighbor of a member", self: asMember, r: leaf("a"), isNeighbor: true, want: roster.Failed},
		{name: "heard leaf, online", self: asLeaf, r: leaf("a"), hasHome: true, isHeard: true, want: roster.Alive},
		{name: "heard member, online", self: asLeaf, r: member("a"), hasHome: true, isHeard: true, want: roster.Failed},
		{name: "heard member, cut off", self: asLeaf, r: member("a"), isHeard: true, want: roster.Alive},
		{name: "neighbor, online", self: asLeaf, r: leaf("a"), hasHome: true, isNeighbor: true, want: roster.Failed},
		{name: "neighbor, cut off", self: asLeaf, r: leaf("a"), isNeighbor: true, want: roster.Alive},
		{name: "neighboring member, cut off", self: asLeaf, r: member("a"), isNeighbor: true, want: roster.Failed},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, c.self, func(f *fixture) {
				if c.hasHome {
					f.listedHome("home")
				}
				f.net.isNeighbor.Store(c.isNeighbor)
				f.unreport(c.r, c.isHeard)
				f.wantStatus(c.r, c.want)
			})
		})
	}
}

func TestTrafficFromBeforeTheGracePeriodDoesNotCount(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		f.net.hear()
		f.unreport(leaf("a"), false)
		f.wantStatus(leaf("a"), roster.Failed)
	})
}

func TestHeardLeafFailsAfterFourSilentHeartbeats(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		r := leaf("a")
		f.net.isNeighbor.Store(true) // a member sends no probes
		f.unreport(r, true)
		f.net.hear()
		time.Sleep(4*heartbeat - 1)
		f.wantStatus(r, roster.Alive)
		time.Sleep(maxCheck + 1)
		f.wantStatus(r, roster.Failed)
		f.want("listening", f.isListening(), false)
	})
}

func TestFailedNodeIsCheckedOnlyIfNoHomeWouldReportItsReturn(t *testing.T) {
	for _, c := range []struct {
		name                                string
		r                                   *roster.Record
		hasHome, hasAddress, wasHeard, want bool
	}{
		{name: "with an address", r: leaf("a"), hasAddress: true, want: true},
		{name: "heard lately", r: leaf("a"), wasHeard: true, want: true},
		{name: "unreachable", r: leaf("a")},
		{name: "member", r: member("a"), hasAddress: true, wasHeard: true},
		{name: "with a home", r: leaf("a"), hasHome: true, hasAddress: true, wasHeard: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, asLeaf, func(f *fixture) {
				if c.hasHome {
					f.listedHome("home")
				}
				if c.wasHeard {
					f.net.hear()
				}
				f.net.hasAddress.Store(c.hasAddress)
				f.unreport(c.r, false)
				f.wantStatus(c.r, roster.Failed)

				f.net.hear()
				time.Sleep(maxCheck)
				f.want("returned", f.read(func() bool { return f.Table.Get(c.r.Key).Alive() }), c.want)
			})
		})
	}
}

func TestChecksPauseOnlyForAFailedLeafThatWasSilentForAMinute(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		var paused atomic.Bool
		f.Pause = func(context.Context, func() bool) { paused.Store(true) }
		f.net.hasAddress.Store(true)
		f.net.isNeighbor.Store(true)
		f.unreport(leaf("a"), false)
		time.Sleep(2 * maxCheck)
		f.net.hear()
		f.net.isNeighbor.Store(false)
		time.Sleep(time.Minute)
		f.wantStatus(leaf("a"), roster.Failed)
		f.want("paused early", paused.Load(), false)
		time.Sleep(2*maxCheck + 1)
		f.want("paused", paused.Load(), true)

		f.net.isNeighbor.Store(true)
		time.Sleep(maxCheck)
		f.wantStatus(leaf("a"), roster.Alive)
	})
}

func TestDirectTrafficStopsCountingWhenItNoLongerDecides(t *testing.T) {
	r := leaf("a")
	for name, change := range map[string]func(f *fixture){
		"left":    func(f *fixture) { f.Roster.StoreLocked(r.With(roster.Left)) },
		"revoked": func(f *fixture) { f.Roster.StoreLocked(f.Roster.WithInvalidCertificate(r, identity.ErrRevoked)) },
		"member":  func(f *fixture) { f.Roster.StoreLocked(member("a")) },
		"vouched": func(f *fixture) { f.conns.Leaves[r.Key] = &homeconn.Guest{Vouched: true} },
		"removed": func(f *fixture) { f.Roster.RemoveLocked(r) },
		"replaced": func(f *fixture) {
			f.Roster.StoreLocked(peer(wirefmt.Metadata{Name: "a", Instance: 2, Epoch: 2, Leaf: true}))
		},
		"expired": func(f *fixture) {
			f.Roster.StoreLocked(r.With(roster.Failed))
			f.Roster.ExpireLocked(-1, -1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, asMember, func(f *fixture) {
				f.unreport(r, true)
				f.want("listening at first", f.isListening(), true)
				f.locked(func() { change(f) })
				time.Sleep(maxCheck)
				f.want("listening", f.isListening(), false)
			})
		})
	}
}

func TestChecksOfManyNeighborsAreSpreadOut(t *testing.T) {
	for leaves, interval := range map[int]time.Duration{10: heartbeat, 80: 8 * time.Second} {
		run(t, asLeaf, func(f *fixture) {
			f.net.isNeighbor.Store(true)
			f.locked(func() {
				for i := range leaves {
					f.ApplyReportLocked(leaf(fmt.Sprint("leaf", i)))
				}
			})
			time.Sleep(graceEnd + interval*3/4 - 1)
			f.want("probes before the shortest interval", f.read(func() bool { return int(f.net.probes.Load()) == leaves }), true)
			time.Sleep(interval/2 + 1)
			f.want("probes after the longest interval", f.read(func() bool { return int(f.net.probes.Load()) == 2*leaves }), true)
		})
	}
}
