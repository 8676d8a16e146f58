package roster_test

import (
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestStoringCountingAndPublishingAreAtomic(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		r, version, changed := member("a"), f.Version(), f.NextChange()
		changes := collect(&f.Changes)
		f.FirstPeers.Subscribe(func(*roster.Record) {
			f.want("visible before the first peer is published", f.HasMetPeer() || !f.IsAlone() || len(*changes) > 0, false)
			f.want("version before the first peer is visible", f.Version(), version+1)
		})
		f.Changes.Subscribe(func(c roster.Change) {
			f.want("change", c, roster.Change{Record: r, After: r})
			f.want("record", f.Table.Get(r.Key), r)
			f.want("living", f.Living(), 2)
			f.want("gossiping", f.Gossiping(), int64(2))
			f.want("version", f.Version(), version+1)
			f.want("joined at", f.JoinedAtLocked(), time.Now())
			f.want("met", f.HasMetPeer(), true)
		})
		isComplete := make(chan bool, 1)
		f.locked(func() {
			f.readAtNextUnlock(func() { isComplete <- len(*changes) == 1 && isSignaled(changed) })
			f.StoreLocked(r)
		})
		f.want("the next reader saw the whole change", <-isComplete, true)
	})
}

func TestGoodbyeAndNewStatusAreAtomic(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		r, status := member("a"), make(chan roster.Status, 1)
		f.apply(r)
		goodbyes := collect(&f.Goodbyes)
		f.Goodbyes.Subscribe(func(got *roster.Record) {
			f.want("published record", got, r)
			f.want("has left", f.Table.HasLeft(r.Key), true)
			f.readAtNextUnlock(func() { status <- f.Table.Get(r.Key).Status })
		})
		f.apply(signed(metadata{Name: "a", Leaving: true}, 1))
		f.want("status that the next reader saw", <-status, roster.Left)

		f.locked(func() { f.NoteGoodbyeLocked(r.Key) })
		f.apply(signed(metadata{Name: "unknown", Leaving: true}, 1))
		f.want("goodbyes", len(*goodbyes), 1)
	})
}

func TestRoleSwitchAndHandoversAreAtomic(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(member("a"), leaf("b"), observer("c"), member("d").With(roster.Failed))
		self, handovers, seen := signed(metadata{Name: "self", Instance: 5, Leaf: true}, 2), collect(&f.Handovers), make(chan string, 1)
		f.RoleChanges.Subscribe(func(own *roster.Record) {
			f.want("own record", own, self)
			f.want("leaf", f.IsLeaf(), true)
			f.want("earlier handovers", len(*handovers), 0)
			f.readAtNextUnlock(func() { seen <- names(*handovers) })
		})
		f.locked(func() {
			f.StoreLocked(self)
			f.SwitchRoleLocked()
		})
		f.want("handovers that the next reader saw", <-seen, "a b c d self")
	})
}

func TestApplyKeepsTheNewerRecord(t *testing.T) {
	at := func(stamp uint64) *roster.Record { return signed(metadata{Name: "a"}, stamp) }
	tagged := func(stamp uint64) *roster.Record {
		return signed(metadata{Name: "a", Tags: map[string]string{"new": "yes"}}, stamp)
	}
	moved := unsigned(at(5))
	moved.Addr = instance("a", 2).Addr
	for _, c := range []struct {
		name              string
		known, r          *roster.Record
		status            roster.Status
		isStored, isTaken bool // isTaken means that the stored record is r
	}{
		{"newer", at(5), tagged(6), roster.Alive, true, true},
		{"same stamp", at(5), tagged(5), roster.Alive, false, false},
		{"older", at(5), tagged(4), roster.Alive, false, false},
		{"unsigned", unsigned(at(5)), unsigned(tagged(5)), roster.Alive, true, true},
		{"unsigned repeat", unsigned(at(5)), unsigned(at(5)), roster.Alive, false, true},
		{"unsigned at another address", unsigned(at(5)), moved, roster.Alive, true, true},
		{"older goodbye", at(5), signed(metadata{Name: "a", Leaving: true}, 4), roster.Left, true, true},
		{"contradictory", at(5), signed(metadata{Name: "a", Observer: true}, 6), roster.Alive, false, false},
		{"newer after a goodbye", at(5).With(roster.Left), tagged(6), roster.Left, false, false},
		{"newer after a failure", at(5).With(roster.Failed), tagged(6), roster.Alive, true, true},
		{"repeat after a failure", at(5).With(roster.Failed), at(5), roster.Alive, true, true},
		{"older after a failure", at(5).With(roster.Failed), tagged(4), roster.Alive, true, false},
	} {
		run(t, metadata{}, func(f *fixture) {
			f.node.Store(c.known)
			changes := collect(&f.Changes)
			f.apply(c.r)
			got := f.Record(c.r.Key)
			f.want(c.name+": status", got.Status, c.status)
			f.want(c.name+": stored", len(*changes) == 1, c.isStored)
			f.want(c.name+": taken", string(got.Raw) == string(c.r.Raw), c.isTaken)
		})
	}
}

func TestOnlyNewerRecordsOfLiveInstancesHaveTheirAgeMeasured(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(member("failed").With(roster.Failed), member("leaving"), member("alive"))
		f.apply(signed(metadata{Name: "failed"}, 2))
		f.apply(signed(metadata{Name: "leaving", Leaving: true}, 1))
		f.want("ages", f.Ages.Read().Seconds, 0.0)
		f.apply(signed(metadata{Name: "alive"}, uint64(time.Now().Add(-time.Second).UnixMilli())))
		f.want("ages after an update", f.Ages.Read().Seconds, 1.0)
	})
}

func TestInvalidCertificateFailsAnInstanceUnlessItIsLeaving(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Reject("a", identity.ErrRevoked)
		f.apply(member("a"))
		r := f.Current("a")
		f.want("status", r.Status, roster.Failed)
		f.want("revoked and unproven", r.IsRevoked() && errors.Is(r.CertificateErr, roster.ErrUnproven), true)
		f.apply(signed(metadata{Name: "a", Leaving: true}, 2))
		f.want("status after a goodbye", f.Current("a").Status, roster.Left)
	})
}

func TestServicesAtOtherHostsAreCounted(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.apply(signed(metadata{Name: "a", Services: map[string]string{"one": ":80", "two": ":81", "far": "tcp://192.0.2.1:80"}}, 1))
		f.want("elsewhere", f.Elsewhere.Load(), uint64(1))
	})
}

func TestHandoverIsPublishedIfEitherNodeIsOrWasALeaf(t *testing.T) {
	for _, c := range []struct{ selfIsLeaf, wasLeaf, isLeaf bool }{{}, {selfIsLeaf: true}, {wasLeaf: true}, {isLeaf: true}} {
		run(t, metadata{Leaf: c.selfIsLeaf}, func(f *fixture) {
			f.t.Logf("%+v", c)
			f.apply(signed(metadata{Name: "a", Leaf: c.wasLeaf}, 1))
			handovers := collect(&f.Handovers)
			f.apply(signed(metadata{Name: "a", Leaf: c.isLeaf}, 2))
			f.want("handed over", len(*handovers) == 1, c.selfIsLeaf || c.wasLeaf || c.isLeaf)
			f.want("relies on homes", f.ReliesOnHomesLocked(f.Current("a")), c.selfIsLeaf || c.isLeaf)
			f.want("relies on homes for itself", f.ReliesOnHomesLocked(f.Self()), false)
		})
	}
}

func TestGossipMarksARecordThatArrivedByAnotherRoute(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		r := signed(metadata{Name: "a"}, 7)
		f.apply(r)
		version, changes := f.Version(), collect(&f.Changes)
		for range 2 {
			f.locked(func() { f.ApplyGossipLocked(r) })
			f.want("version", f.Version(), version+1)
		}
		f.want("gossiped", f.Record(r.Key).Gossiped, true)
		f.want("the argument was modified", r.Gossiped, false)
		f.want("memberlist's stamp", f.Table.InMemberlist[r.Key], uint64(7))
		f.want("changes", len(*changes), 0)

		f.locked(func() { f.ApplyGossipLocked(member("b")) })
		f.want("a new record is published as gossiped", (*changes)[0].Record.Gossiped, true)
		f.locked(func() { f.ApplyGossipLocked(signed(metadata{Name: "c", Observer: true, Leaving: true}, 1)) })
		f.want("instances", names(f.All()), "a b self")
	})
}

func TestFailYieldsToMemberlistOnlyForMembers(t *testing.T) {
	for _, c := range []struct {
		name   string
		r      *roster.Record
		isHeld bool
		want   roster.Status
	}{
		{"held member", member("a"), true, roster.Alive},
		{"dropped member", member("a"), false, roster.Failed},
		{"held leaf", leaf("a"), true, roster.Failed},
		{"left", member("a").With(roster.Left), false, roster.Left},
	} {
		run(t, metadata{}, func(f *fixture) {
			f.locked(func() {
				f.ApplyGossipLocked(c.r)
				if !c.isHeld {
					f.DropGossipLocked(c.r.Key)
				}
				f.FailLocked(c.r.Key)
			})
			f.want(c.name, f.Record(c.r.Key).Status, c.want)
			f.want(c.name+" requests a rejoin", isSignaled(f.RejoinRequests()), c.want == roster.Failed)
		})
	}
}

func TestDepartedObserverIsDroppedUnlessItIsThisNode(t *testing.T) {
	run(t, metadata{Observer: true}, func(f *fixture) {
		f.node.Store(observer("alive"), observer("gone").With(roster.Failed), member("member").With(roster.Failed), f.Self().With(roster.Left))
		f.want("instances", names(f.All()), "alive member self")
	})
}

func TestRemovalIsPublishedAfterAllRecordsAreGone(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		a, b := leaf("a"), leaf("b")
		f.node.Store(a, b)
		removals, changes := collect(&f.Removals), collect(&f.Changes)
		f.Removals.Subscribe(func(*roster.Record) { f.want("living", f.Living(), 1) })
		f.locked(func() { f.RemoveLocked(a, b) })
		f.want("removals", names(*removals), "a b")
		f.want("changes", len(*changes), 0)
	})
}

func TestReplacedServicesCountOnlyTheirGrowthAgainstTheLimit(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(member("a"))
		store := func(weight int) (err error) {
			f.locked(func() { err = f.StoreServicesLocked(f.FindLocked("a"), roster.Services{Bytes: weight}) })
			return err
		}
		f.want("error below the limit", store(wirefmt.MaxServiceSet), nil)
		f.want("error at the limit", store(roster.MaxWeight), nil)
		_, isLimit := errors.AsType[*codec.LimitError](store(roster.MaxWeight + 1))
		f.want("error above the limit", isLimit, true)
		f.want("stored weight", f.Find("a").Fetched.Weight(), roster.MaxWeight)
	})
}
