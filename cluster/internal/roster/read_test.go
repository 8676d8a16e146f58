package roster_test

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
)

func TestOwnNameResolvesToThisNodeUnlessItObservesAMemberWithThatName(t *testing.T) {
	for _, isObserver := range []bool{false, true} {
		run(t, metadata{Observer: isObserver}, func(f *fixture) {
			f.want("without a namesake", f.Find("self"), f.Self())
			namesake := instance("self", 6)
			f.node.Store(namesake, member("a"))
			f.want("finds the namesake", f.Find("self") == namesake, isObserver)
			f.want("finds itself", f.Find("self") == f.Self(), !isObserver)
			f.want("finds a peer", f.Find("a").Name, "a")
			f.want("finds an unknown name", f.Find("b") != nil, false)
		})
	}
}

func TestHiddenRecordIsFoundOnlyIfRevoked(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.locked(func() {
			f.HideLocked(member("failed").With(roster.Failed))
			f.HideLocked(f.WithInvalidCertificate(member("revoked"), identity.ErrRevoked))
		})
		f.want("kept", names(f.All()), "failed revoked self")
		for name, want := range map[string]bool{"self": true, "revoked": true, "failed": false, "unknown": false} {
			f.want(name+" is found", f.Find(name) != nil, name == "self")
			f.want(name+" is found or revoked", f.FindOrRevokedLocked(name) != nil, want)
		}
	})
}

func TestOnlyAHigherRankedLiveInstanceReplacesAnother(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(instance("a", 2), instance("failed", 2).With(roster.Failed))
		f.want("older", f.IsReplacedLocked(instance("a", 1)), true)
		for _, r := range []*roster.Record{instance("a", 2), instance("a", 3), instance("failed", 1), member("unknown")} {
			f.want(r.Key, f.IsReplacedLocked(r), false)
		}
	})
}

func TestSignedRecordIsStaleIfAValidInstanceHasAHigherEpoch(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(instance("a", 2).With(roster.Failed), instance("revoked", 2))
		f.node.Reject("revoked", identity.ErrRevoked)
		f.want("older", f.IsStaleLocked(member("a")), true)
		for name, r := range map[string]*roster.Record{
			"same epoch": instance("a", 2), "unsigned": unsigned(member("a")), "observer": observer("a"),
			"rival": member("self"), "unknown": member("b"), "older than a revoked instance": member("revoked"),
		} {
			f.want(name, f.IsStaleLocked(r), false)
		}
	})
}

func TestObserversAreNoCompanyForIsAloneLocked(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(observer("o"))
		f.want("alone with an observer", f.IsAloneLocked(), true)
		f.node.Store(leaf("a"))
		f.want("alone with a leaf", f.IsAloneLocked(), false)
	})
}

func TestLeavesAndObserversFollowHomes(t *testing.T) {
	for _, self := range []metadata{{}, {Leaf: true}, {Observer: true}} {
		run(t, self, func(f *fixture) { f.want("follows homes", f.FollowsHomesLocked(), self.Leaf || self.Observer) })
	}
}

func TestListsSelectTheirRecords(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		failed := instance("failed", 2).With(roster.Failed)
		f.node.Store(member("member"), leaf("leaf"), observer("observer"), failed)
		f.want("all", names(f.All()), "failed leaf member observer self")
		f.want("listed", names(f.Listed()), "failed leaf member self")
		f.want("gossipers", names(f.Gossipers()), "failed member self")
		f.want("live", names(f.Live()), "leaf member self")
		f.want("live peers", names(f.LivePeers()), "leaf member observer")
		for i, name := range []string{"failed", "leaf", "member", "self"} {
			f.want("sorted", f.Sorted()[i].Name, name)
		}
		f.want("a live peer's address is announced", f.IsAnnounced(member("member").Addr), true)
		f.want("a failed peer's address is announced", f.IsAnnounced(failed.Addr), false)
		f.want("this node's address is announced", f.IsAnnounced(f.Self().Addr), false)
	})
}
