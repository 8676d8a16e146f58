package presence

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestLeafReportedWhileRevokedReturnsWhenRevocationIsLifted(t *testing.T) {
	for _, self := range []wirefmt.Metadata{asMember, asLeaf} {
		for _, hasRecord := range []bool{true, false} {
			run(t, self, func(f *fixture) {
				r, h := leaf("a"), f.listedHome("home")
				f.send(h, alive(r, "home"))
				f.setRevoked("a", true)
				entry := alive(r, "home")
				if !hasRecord {
					entry.Record, entry.HomeList = nil, nil
				}
				f.send(h, entry)
				f.wantStatus(r, roster.Failed)

				f.setRevoked("a", false)
				if h.closed.Load() { // the home repeats its report only on a new connection
					f.drop(h)
					f.send(f.home("home"), alive(r, "home"))
				}
				f.wantStatus(r, roster.Alive)
			})
		}
	}
}

func TestReportCountsBeforeLiftedRevocationIsEnforced(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		r, h := leaf("a"), f.listedHome("home")
		f.send(h, alive(r, "home"))
		f.setRevoked("a", true)
		f.node.Reject("a", nil)
		f.send(h, wire.Entry{Key: r.Key, Alive: true})
		f.wantStatus(r, roster.Alive)
	})
}

func TestRejectedReportsCauseAtMostOneReconnectionPerTrustChange(t *testing.T) {
	for _, c := range []struct {
		err                 error
		isAlive, reconnects bool
	}{
		{identity.ErrRevoked, true, true},
		{identity.ErrRevoked, false, false},
		{charter.ErrUnknownGrant, false, true},
		{charter.ErrUnknownIssuer, false, true},
		{nil, true, false},
	} {
		run(t, asLeaf, func(f *fixture) {
			f.t.Logf("%+v", c)
			r := leaf("a")
			f.node.Reject("a", c.err)
			for range 2 {
				h := f.listedHome("home")
				for range 3 {
					f.send(h, wire.Entry{Key: r.Key, Record: r.Raw, Alive: c.isAlive})
					f.ListAgainAfterTrustChange()
				}
				f.want("closed without a change", h.closed.Load(), false)

				f.node.Reject("other", nil)
				f.send(h, wire.Entry{Key: r.Key, Record: r.Raw, Alive: c.isAlive}) // does not postpone the reconnection
				f.ListAgainAfterTrustChange()
				f.want("closed after a change", h.closed.Load(), c.reconnects)
				f.drop(h)
			}
		})
	}
}

func TestMalformedEntryIsAnError(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.want("accepted", f.conns.Frames.Handle(f.home("home").Home, wire.FrameEntry, []byte{9}) == nil, false)
	})
}

// follow connects a home, and summarizes the whole member list for it.
func (f *fixture) follow(name string) (h *fakeHome, follow *wire.Follow) {
	h, all := f.home(name), f.Roster.All()
	f.locked(func() { follow = f.FollowLocked(h.Home, all) })
	return h, follow
}

// loseOnlyHome connects a home that reports the records as alive, and waits until they have failed without it.
func (f *fixture) loseOnlyHome(records ...*roster.Record) {
	h := f.listedHome("home")
	for _, r := range records {
		f.send(h, alive(r))
	}
	f.drop(h)
	time.Sleep(2 * grace)
	f.wantStatus(records[0], roster.Failed)
}

func TestFollowListsAsFailedOnlyNodesThatWereNotAliveAtLastHome(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		numbered := func(name string, instance uint64) *roster.Record {
			return peer(wirefmt.Metadata{Name: name, Instance: instance})
		}
		f.loseOnlyHome(numbered("cut-off", 1), numbered("revoked", 2))
		forgotten := numbered("forgotten", 6).With(roster.Failed)
		forgotten.Forgotten = true
		f.node.Store(f.Roster.WithInvalidCertificate(numbered("revoked", 2), identity.ErrRevoked),
			numbered("failed", 3).With(roster.Failed), numbered("left", 4).With(roster.Left), numbered("alive", 5), forgotten)

		_, follow := f.follow("home")
		slices.Sort(follow.Failed)
		if !slices.Equal(follow.Failed, []uint64{2, 3}) {
			f.t.Errorf("got failed instances %v, want 2 and 3", follow.Failed)
		}
		f.want("sums", follow.Sums, homeconn.BucketSums(f.Roster.All(), f.Key))
	})
}

func TestOnlyACompleteListIsRememberedUntilTheNextOne(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.loseOnlyHome(member("a"))
		f.drop(f.home("brief"))
		h, follow := f.follow("home")
		f.want("failed after an incomplete list", len(follow.Failed), 0)

		f.frame(h, wire.FrameListed, wire.Listed(0))
		_, follow = f.follow("second")
		f.want("failed after a complete list", len(follow.Failed), 1)
	})
}

func TestMatchingBucketsConfirmTheClaimedNodes(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		confirmed, differing := member("confirmed"), peer(wirefmt.Metadata{Name: "differing", Instance: 2})
		reported, expired := member("reported"), member("expired")
		f.loseOnlyHome(expired)
		f.node.Store(confirmed, differing, reported)
		h, _ := f.follow("home")
		f.send(h, lost(reported))
		f.locked(func() { f.Roster.ExpireLocked(0, time.Nanosecond) })
		f.node.Store(confirmed.With(roster.Failed))

		f.frame(h, wire.FrameListed, wire.Listed(1<<homeconn.BucketOf(confirmed)))
		f.want("listed", h.Listed, true)
		f.wantStatus(confirmed, roster.Alive)
		f.want("confirmed is reported", f.isReported(confirmed), true)
		for _, r := range []*roster.Record{differing, reported, expired} {
			f.want(r.Name+" is reported", f.isReported(r), false)
		}
	})
}

func TestListIsCompletedOnceAndOnlyWhileConnected(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		lists := 0
		f.conns.Listed.Subscribe(func(*homeconn.Home) { lists++ })
		f.frame(f.listedHome("home"), wire.FrameListed, wire.Listed(0))
		dropped := f.home("dropped")
		f.drop(dropped)
		f.frame(dropped, wire.FrameListed, wire.Listed(0))
		f.want("lists", lists, 1)
	})
}

func TestOmittedNodesAreForgottenOnlyIfTheHomeKeptRunning(t *testing.T) {
	for _, c := range []struct{ wasAlive, isAlive bool }{{true, true}, {true, false}, {false, true}} {
		run(t, asLeaf, func(f *fixture) {
			f.t.Logf("%+v", c)
			home, omitted, late := member("home"), member("omitted"), member("late")
			if c.wasAlive {
				f.loseOnlyHome(omitted, late, home)
			} else {
				f.loseOnlyHome(omitted, late)
			}
			h, _ := f.follow("home")
			if c.isAlive {
				f.send(h, alive(home))
			}
			f.frame(h, wire.FrameListed, wire.Listed(0))
			f.send(h, lost(late))

			f.ForgetUnlisted()
			f.wantStatus(omitted, roster.Failed)
			f.want("omitted is forgotten", f.Roster.Record(omitted.Key).Forgotten, c.wasAlive && c.isAlive)
			f.want("late is forgotten", f.Roster.Record(late.Key).Forgotten, false)
		})
	}
}

func TestOmittedNodeIsForgottenOnceAndOnlyAfterItHasFailed(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		home, running, left, removed := member("home"), member("running"), member("left"), member("removed")
		records := []*roster.Record{home, running, left, removed}
		var failed []*roster.Record
		for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
			failed = append(failed, member(name))
		}
		f.loseOnlyHome(append(records, failed...)...)
		h, _ := f.follow("home")
		f.send(h, alive(home))
		f.frame(h, wire.FrameListed, wire.Listed(0))
		f.node.Store(running, left.With(roster.Left))
		f.locked(func() { f.Roster.RemoveLocked(removed) })

		f.ForgetUnlisted()
		f.want("listed nodes, with this one", len(f.Roster.Listed()), 4)

		f.node.Store(running.With(roster.Failed), failed[0].With(roster.Failed))
		f.ForgetUnlisted()
		f.want("running is forgotten after failing", f.Roster.Record(running.Key).Forgotten, true)
		f.want("a is forgotten twice", f.Roster.Record(failed[0].Key).Forgotten, false)
	})
}
