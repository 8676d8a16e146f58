package presence

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// interruptedVerifier calls during while it verifies a record.
type interruptedVerifier struct {
	Verifier
	during func()
}

func (v interruptedVerifier) ParseSigned(raw, certificate []byte) (*roster.Record, error) {
	v.during()
	return v.Verifier.ParseSigned(raw, certificate)
}

func TestCheckingTheConnectionAndApplyingAnEntryAreAtomic(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.listedHome("home")
		f.verifier = interruptedVerifier{f.node, func() { f.drop(h) }}
		f.send(h, alive(leaf("a"), "home"))
		f.wantStatus(leaf("a"), "")
		f.want("reports", len(h.Alive), 0)
	})
}

func TestInvalidEntryWithdrawsTheHomesReport(t *testing.T) {
	for name, spoil := range map[string]func(*wire.Entry){
		"record of another instance": func(e *wire.Entry) { e.Record = leaf("other").Raw },
		"malformed record":           func(e *wire.Entry) { e.Record = []byte{1} },
		"malformed HomeList":         func(e *wire.Entry) { e.HomeList = []byte{1} },
	} {
		run(t, asMember, func(f *fixture) {
			r, h := leaf("a"), f.listedHome("home")
			entry := alive(r, "home")
			f.send(h, entry)
			spoil(&entry)
			f.send(h, entry)
			f.want("reported after a "+name, f.isReported(r), false)
			f.wantStatus(leaf("other"), "")
		})
	}
}

func TestEntryAboutThisNodeIsIgnored(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h, self := f.listedHome("home"), f.Roster.Self()
		f.send(h, alive(self, "home"))
		f.want("record", f.Roster.Self(), self)
		f.want("reported", f.isReported(self), false)
	})
}

func TestMissingRecordCausesAReconnectionEveryTenMinutesAtMost(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		reconnects := func(name string, isBehind bool) bool {
			h := f.listedHome(name)
			h.Behind.Store(isBehind)
			f.send(h, wire.Entry{Key: keyOf("a"), Alive: true})
			return h.closed.Load()
		}
		f.want("while the home is behind", reconnects("home", true), false)
		f.want("first", reconnects("home", false), true)
		f.want("another home", reconnects("other", false), true)
		time.Sleep(10*time.Minute - 1)
		f.want("too early", reconnects("home", false), false)
		time.Sleep(time.Nanosecond)
		f.want("in time", reconnects("home", false), true)
	})
}

func TestEntryWithThisNodesNameIsARivalEvenIfNotAlive(t *testing.T) {
	for _, self := range []wirefmt.Metadata{asMember, asLeaf} {
		run(t, self, func(f *fixture) {
			f.send(f.listedHome("home"), lost(peer(wirefmt.Metadata{Name: "self", Epoch: 2, Leaf: true})))
			f.want("rivals", len(f.Roster.Rivals()), 1)
		})
	}
}

func down(r *roster.Record, how byte, age time.Duration) wire.Entry {
	return wire.Entry{Key: r.Key, Record: r.Raw, Homes: []string{"former"}, Down: how, Age: age}
}

func TestLeavesAndObserversLearnWhenUnknownNodesWentDown(t *testing.T) {
	for _, self := range []wirefmt.Metadata{asLeaf, asObserver, {Leaf: true, Observer: true}} {
		run(t, self, func(f *fixture) {
			h := f.listedHome("home")
			failed, forgotten, left := leaf("failed"), member("forgotten"), peer(wirefmt.Metadata{Name: "left", Leaving: true})
			f.send(h, down(failed, wire.DownListed, time.Hour))
			f.send(h, down(forgotten, wire.DownForgotten, time.Hour))
			f.send(h, down(left, wire.DownListed, time.Hour))
			f.send(h, down(forgotten, wire.DownListed, time.Hour)) // does not list the node again

			for r, status := range map[*roster.Record]roster.Status{failed: roster.Failed, forgotten: roster.Failed, left: roster.Left} {
				f.wantStatus(r, status)
				got := f.Roster.Record(r.Key)
				f.want("age of "+r.Name, time.Since(got.KnownSince()), time.Hour)
				f.want(r.Name+" is forgotten", got.Forgotten, r == forgotten)
			}
			f.want("knows the former homes", slices.Equal(f.Roster.Record(failed.Key).HomeList.Homes, []string{"former"}), true)
		})
	}
}

func TestMemberIgnoresUnknownNodesThatAreDown(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		f.send(f.listedHome("home"), down(leaf("a"), wire.DownListed, time.Hour))
		f.wantStatus(leaf("a"), "")
	})
}

func TestObserverLeavesKnownMembersToMemberlist(t *testing.T) {
	run(t, asObserver, func(f *fixture) {
		h := f.listedHome("home")
		f.node.Store(member("a"))
		f.send(h, down(member("a"), wire.DownListed, time.Hour))
		f.wantStatus(member("a"), roster.Alive)
		f.send(h, lost(member("b")))
		f.wantStatus(member("b"), "")
	})
}

func TestFailedNodeIsNotAddedIfStaleOrOverTheLimit(t *testing.T) {
	for _, self := range []wirefmt.Metadata{asLeaf, asObserver} {
		run(t, self, func(f *fixture) {
			h, newer := f.listedHome("home"), peer(wirefmt.Metadata{Name: "a", Instance: 2, Epoch: 2})
			f.node.Store(newer)
			version := f.Roster.Version()
			f.send(h, down(member("a"), wire.DownListed, time.Hour))
			f.want("version after a stale record", f.Roster.Version(), version)

			f.fill()
			version = f.Roster.Version()
			f.send(h, down(member("b"), wire.DownListed, time.Hour))
			f.want("version after a record over the limit", f.Roster.Version(), version)
		})
	}
}

func TestFailureInAnInitialListIsUndated(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.node.Store(member("a"))
		f.send(f.home("home"), lost(member("a")))
		f.want("undated", f.Roster.Record(keyOf("a")).Undated, true)
	})
}

func TestLeafKeepsTheNewerRecordOfAFailedNode(t *testing.T) {
	md := wirefmt.Metadata{Name: "a", Instance: 1, Epoch: 1}
	contradictory := md
	contradictory.Observer = true
	for _, c := range []struct {
		known     roster.Status
		reported  *roster.Record
		want      roster.Status
		wantStamp uint64
	}{
		{roster.Alive, parttest.Signed(md, 6), roster.Failed, 6},
		{roster.Alive, parttest.Signed(md, 4), roster.Failed, 5},
		{roster.Alive, parttest.Signed(contradictory, 6), roster.Failed, 5},
		{roster.Left, parttest.Signed(md, 6), roster.Left, 5},
	} {
		run(t, asLeaf, func(f *fixture) {
			f.node.Store(parttest.Signed(md, 5).With(c.known))
			f.send(f.listedHome("home"), lost(c.reported))
			f.wantStatus(c.reported, c.want)
			f.want("stamp", f.Roster.Record(keyOf("a")).Stamp, c.wantStamp)
		})
	}
}

func TestDirectTrafficOutweighsAFailureReportWithTheSameRecord(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		r, h := leaf("a"), f.listedHome("home")
		f.send(h, alive(r))
		f.net.hear()
		f.send(h, lost(r))
		f.wantStatus(r, roster.Alive)
	})
}
