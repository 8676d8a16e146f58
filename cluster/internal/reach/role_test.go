package reach

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestFailedDialBackMakesALeafUnlessSomethingForbidsIt(t *testing.T) {
	permanent := &homeconn.RefusedError{Cause: wire.RefusedPermanently}
	temporary := &homeconn.RefusedError{Cause: wire.RefusedTemporarily}
	for name, c := range map[string]struct {
		setup             setup
		hasGuest          bool
		signErr, joinErr  error
		before, as, after reachState
		joins             int
		err               error
		isExplained       bool
	}{
		"joining":                 {as: undialable, after: undialable, joins: 1},
		"established":             {before: dialable, as: demoted, after: demoted, joins: 1},
		"reached by another seed": {before: dialable, as: undialable, after: dialable},
		"already a leaf":          {before: demoted, as: undialable, after: demoted, joins: 1},
		"forbidden":               {setup: setup{noLeaf: errForbidden}, hasGuest: true, as: undialable, err: errForbidden, isExplained: true},
		"leaves depend on it":     {hasGuest: true, as: demoted, err: errLeavesDepend, isExplained: true},
		"cannot sign":             {signErr: errBroken, as: undialable, err: errBroken},
		"refused permanently":     {joinErr: permanent, as: undialable, joins: 1, err: permanent, isExplained: true},
		"refused temporarily":     {joinErr: temporary, as: undialable, joins: 1, err: temporary},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.enter(c.before)
			f.publisher.err, f.leaf.err = c.signErr, c.joinErr
			if c.hasGuest {
				f.addGuest(publicIP, publicIP)
			}
			err := f.becomeLeaf(t.Context(), f.failureAt(linkIP), c.as)
			wantError(t, err, c.err)
			_, isExplained := err.(explanation)
			equal(t, "explained", isExplained, c.isExplained)
			equal(t, "joins", len(f.find("join as a leaf at "+linkIP)), c.joins)
			f.wantState(c.after)
		})
	}
}

func TestSigningAndRoleSwitchAreAtomic(t *testing.T) {
	for name, c := range map[string]struct {
		before, after reachState
		change        func(*fixture)
		reason        string
		proven        scope
	}{
		"to leaf":   {dialable, demoted, func(f *fixture) { must(f.t, f.demote(f.failureAt(linkIP))) }, "hub cannot dial " + ownIP, scopeHost},
		"to member": {demoted, dialable, func(f *fixture) { f.becomeMember(f.successAt(linkIP)) }, "", scopeLink},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("hub", linkIP, peer{})
			f.enter(c.before)
			f.proven, f.reason = scopePublic, "outdated"
			var switches, handovers int
			f.Roster.RoleChanges.Subscribe(func(own *roster.Record) {
				f.wantLockHeld("the role switch")
				equal(t, "leaf in the record", own.Leaf, c.after.isLeaf())
				switches++
			})
			f.Roster.Handovers.Subscribe(func(*roster.Record) {
				f.wantLockHeld("a handover")
				handovers++
			})
			f.afterSigning(func() {
				equal(t, "role switches", switches, 1)
				equal(t, "handovers", handovers, 2)
				equal(t, "state", f.state, c.after)
				equal(t, "reason", f.WhyLeafLocked(), c.reason)
				equal(t, "proven scope", f.proven, c.proven)
			})
			c.change(f)
			f.wantState(c.after)
		})
	}
}

func TestLeafRevertsOnlyAfterItsLastJoinHasFailed(t *testing.T) {
	for name, c := range map[string]struct {
		setup      setup
		isAdmitted bool
		hadPeer    bool
		want       reachState
		status     roster.Status // of a member from a partial list
	}{
		"was alone":        {want: unchecked, status: roster.Failed},
		"was in a cluster": {hadPeer: true, want: unchecked, status: roster.Alive},
		"admitted":         {isAdmitted: true, want: undialable, status: roster.Alive},
		"forced":           {setup: setup{forced: "it is configured"}, want: undialable, status: roster.Alive},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.enter(undialable)
			f.leaf.isAdmitted = c.isAdmitted
			if c.hadPeer {
				f.addMember("old", linkIP2, peer{})
			}
			endFirst := f.beginLeafJoin()
			f.addMember("hub", linkIP, peer{})
			endSecond := f.beginLeafJoin()
			endFirst()
			f.wantState(undialable)
			endSecond()
			f.wantState(c.want)
			equal(t, "status of the member", f.Roster.Current("hub").Status, c.status)
			equal(t, "own status", f.Roster.Self().Status, roster.Alive)
		})
	}
}

func TestRevertingToAMemberIsAtomic(t *testing.T) {
	begin := func(t *testing.T) (f *fixture, end func()) {
		f = newFixture(t, setup{})
		f.locked(func() { must(t, f.setLeafLocked(true)) })
		end = f.beginLeafJoin()
		f.addMember("hub", linkIP, peer{})
		return f, end
	}
	simulate(t, "a reader sees all steps", func(t *testing.T) {
		f, end := begin(t)
		f.afterSigning(func() {
			equal(t, "leaf", f.Roster.IsLeaf(), false)
			equal(t, "the next join is checked", f.needsCheckLocked(), true)
		})
		end()
		f.wantState(unchecked)
	})
	for name, compete := range map[string]func(*fixture){
		"another join begins":    func(f *fixture) { f.beginLeafJoin() },
		"a home admits the leaf": func(f *fixture) { f.locked(func() { f.leaf.isAdmitted = true }) },
	} {
		simulate(t, name, func(t *testing.T) {
			f, end := begin(t)
			f.publisher.beforeUpdate = func() { compete(f) }
			end()
			f.wantState(undialable)
			equal(t, "status of the member", f.Roster.Current("hub").Status, roster.Alive)
		})
	}
}

func TestOnlyAnInvoluntaryLeafSeeksPromotion(t *testing.T) {
	for name, c := range map[string]struct {
		setup  setup
		logged string
		want   reachState
	}{
		"unreachable": {setup{}, `INFO msg="this node is a leaf: no route; all`, dialable},
		"observer":    {setup{observer: true}, `DEBUG msg="this node is a leaf: no route"`, undialable},
		"forced":      {setup{forced: "it is configured"}, "", undialable},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.enter(undialable)
			f.reason = "no route"
			f.addHome("hub", linkIP, peer{reaches: ownIP})
			f.locked(f.NoteAdmittedLocked)
			synctest.Sleep(2 * time.Second)
			f.wantState(c.want)
			f.wantLogged(c.logged, true)
			f.wantLogged("is a leaf", c.logged != "")
		})
	}
}
