package reach

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestQuietMemberRequestsADialBackEveryTenExchanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("hub", linkIP, peer{reaches: ownIP})
		f.Go(f.watchInbound)
		synctest.Sleep(200 * time.Second)
		for _, gap := range f.gaps("dials", 4) {
			between(t, "interval", gap, 37500*ms, 50*time.Second)
		}
	})
}

func TestNoDialBackIsRequestedWithoutNeed(t *testing.T) {
	for name, everyTenSeconds := range map[string]func(*fixture){
		"inbound streams arrive": func(f *fixture) { f.port.Admitted.Add(1) },
		"the node is a leaf":     func(f *fixture) { f.enter(undialable) },
		"there is no prober":     func(f *fixture) { f.node.Store(f.Roster.Current("hub").With(roster.Failed)) },
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("hub", linkIP, peer{})
			f.Go(f.watchInbound)
			for range 20 {
				everyTenSeconds(f)
				synctest.Sleep(10 * time.Second)
				f.wantEvents()
			}
		})
	}
}

func TestMissedDialBackIsConfirmedBeforeDemotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("hub", linkIP, peer{})
		f.Go(f.watchInbound)
		synctest.Sleep(70 * time.Second)
		equal(t, "delay of the confirmation", f.gaps("dials", 2)[1], 20*time.Second)
		dial := "hub dials " + ownIP
		f.wantEvents(dial, dial, dial, dial, "hub seeks a detour", "join as a leaf at "+linkIP)
		f.wantState(demoted)
		f.wantLogged("WARN", false)
	})
}

func TestUnreachableMemberThatCannotBeALeafBacksOff(t *testing.T) {
	for name, p := range map[string]peer{"failed dial-back": {}, "no answer": {err: errBroken}} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{noLeaf: errForbidden})
			f.addMember("hub", linkIP, p)
			f.Go(f.watchInbound)
			synctest.Sleep(170 * time.Second)
			between(t, "second interval", f.gaps("dials", 3)[2], 75*time.Second, 100*time.Second)
			f.wantState(unchecked)
			f.wantLogged("no longer receives inbound traffic", p.err == nil)
		})
	}
}

func TestOneBlindProberDoesNotDemoteMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("hub", linkIP, peer{reaches: ownIP})
		f.addMember("blind", linkIP2, peer{})
		for range 20 { // the order of the probers varies
			must(t, f.checkInbound(0))
			f.wantState(dialable)
		}
	})
}

// After a stall, a dial-back can time out behind the connections that queued up.
func TestInboundStreamDuringCheckPreventsDemotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("hub", linkIP, peer{isSlow: true})
		time.AfterFunc(time.Second, func() { f.port.Admitted.Add(1) })
		must(t, f.checkInbound(0))
		f.wantState(unchecked)
	})
}

func TestFailureNeedsThreeMissedDialBacksFromTwoProbers(t *testing.T) {
	for name, c := range map[string]struct {
		peers    []peer
		dials    int
		probers  int // in the failure; 0 if there is none
		noDetour bool
	}{
		"no prober":          {},
		"the only prober":    {peers: []peer{{}}, dials: 3, probers: 1},
		"two probers":        {peers: []peer{{}, {}}, dials: 3, probers: 2},
		"many probers":       {peers: []peer{{}, {}, {}, {}}, dials: 3, probers: 3},
		"no answer":          {peers: []peer{{err: errBroken}}, dials: 6},
		"one name":           {peers: []peer{{answersAs: "hub"}, {answersAs: "hub"}}, dials: 3},
		"only two failures":  {peers: []peer{{}, {}, {err: errBroken}, {err: errBroken}, {err: errBroken}, {err: errBroken}}, dials: 6},
		"a relay works":      {peers: []peer{{detour: wire.Connected}, {}}, dials: 3},
		"a relay also fails": {peers: []peer{{detour: wire.NoIndirectRoute}, {}}, dials: 3, probers: 2, noDetour: true},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			for i, p := range c.peers {
				f.addMember(fmt.Sprint("member", i), fmt.Sprint("10.0.0.1", i), p)
			}
			failed, err := f.askProbers(f.probers())
			must(t, err)
			equal(t, "dial-backs", len(f.find("dials")), c.dials)
			equal(t, "failure", failed != nil, c.probers > 0)
			if failed != nil {
				equal(t, "probers", failed.probers, c.probers)
				equal(t, "no detour", failed.noDetour, c.noDetour)
			}
		})
	}
}

func TestChecksStopWhenTheNodeHasBecomeALeaf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("hub", linkIP, peer{})
		f.dialer.onCheck = func() { f.locked(func() { must(t, f.setLeafLocked(true)) }) }
		must(t, f.checkInbound(0))
		f.wantEvents("hub dials " + ownIP)
	})
}

func TestMappingIsWithdrawnIfItsScopeCannotReachIt(t *testing.T) {
	for name, c := range map[string]struct {
		prober   string
		hasGuest bool
		err      error
		want     mapping
	}{
		"its scope":     {prober: privateIP},
		"another scope": {prober: linkIP, want: privateMapping},
		"outweighed":    {prober: privateIP, hasGuest: true, want: privateMapping},
		"cannot sign":   {prober: privateIP, err: errBroken, want: privateMapping},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(privateMapping)
			f.publisher.err = c.err
			f.addMember("hub", c.prober, peer{})
			if c.hasGuest {
				f.addGuest(publicIP, publicIP)
			}
			failed, err := f.askProbers(f.probers())
			wantError(t, err, c.err)
			equal(t, "failure", failed != nil, c.err == nil)
			equal(t, "mapping", f.addresses().mapped, c.want)
		})
	}
}

func TestConnectedLeafOutweighsASingleProber(t *testing.T) {
	for name, c := range map[string]struct {
		prober, own, source string
		probers             int
		want                bool
	}{
		"equally distant":            {privateIP, privateIP2, privateIP2, 1, true},
		"more distant":               {privateIP, publicIP, publicIP, 1, true},
		"nearer":                     {privateIP, linkIP, linkIP, 1, false},
		"nearer, but translated":     {privateIP, "192.168.0.2", linkIP, 1, true},
		"nearer, with both families": {privateIP, peerIPv6, linkIP, 1, false},
		"from the other family":      {publicIP, peerIPv6, peerIPv6, 1, true},
		"two probers":                {privateIP, publicIP, publicIP, 2, false},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addGuest(c.own, c.source)
			failed := f.failureAt(c.prober)
			failed.probers = c.probers
			equal(t, "outweighed", f.isOutweighed(failed), c.want)
		})
	}
}

func TestDistantProbersDemoteOnlyANodeWithoutAnyRoute(t *testing.T) {
	for name, c := range map[string]struct {
		peer      peer
		hasNearer bool
		want      reachState
	}{
		"reached":             {peer{reaches: ownIP}, true, dialable},
		"two networks":        {peer{detour: wire.NoIndirectRoute}, true, demoted},
		"behind NAT":          {peer{detour: wire.NoIndirectRoute, seenAs: routerIP}, false, demoted},
		"one network":         {peer{detour: wire.NoIndirectRoute}, false, unchecked},
		"inconclusive detour": {peer{seenAs: routerIP}, true, unchecked},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("far", privateIP, c.peer)
			must(t, f.checkOutside(f.probers(), c.hasNearer))
			f.wantState(c.want)
		})
	}
}

func TestScheduleOfDistantChecks(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*fixture)
		want    string
	}{
		"once in a single network":                {func(*fixture) {}, "1s"},
		"every two minutes with nearer members":   {func(f *fixture) { f.addMember("near", linkIP, peer{}) }, "1s 2m2s"},
		"every 30 seconds at a mapped address":    {func(f *fixture) { f.signMapping(privateMapping) }, "1s 32s 1m3s 1m34s 2m5s"},
		"once if the mapping is in another scope": {func(f *fixture) { f.signMapping(publicMapping) }, "1s"},
		"never if the scope is proven":            {func(f *fixture) { f.proven = scopePrivate }, ""},
		"never on a leaf": {func(f *fixture) {
			f.addMember("near", linkIP, peer{})
			f.enter(undialable)
		}, ""},
		"less promptly in a large cluster": {func(f *fixture) {
			for i := range 30 {
				f.addMember(fmt.Sprint("neighbor", i), ownIP, peer{})
			}
		}, "2s"},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("far", privateIP, peer{reaches: ownIP + " " + routerIP})
			c.prepare(f)
			f.Go(f.watchOutside)
			synctest.Sleep(150 * time.Second)
			f.wantTimes("dials", c.want)
			f.wantLogged("WARN", false)
		})
	}
}

func TestNewMemberIsAskedPromptly(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*fixture)
		want    string
	}{
		"the node was alone":      {func(*fixture) {}, "10.5s"},
		"there was no prober":     {func(f *fixture) { f.addMember("neighbor", ownIP, peer{}) }, "11s"},
		"the probers were nearer": {func(f *fixture) { f.addMember("near", linkIP, peer{reaches: ownIP}) }, "11s"},
		"the node was a leaf": {func(f *fixture) {
			f.addMember("neighbor", ownIP, peer{})
			f.addMember("near", linkIP, peer{})
			f.enter(undialable)
		}, "11s"},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			c.prepare(f)
			f.Go(f.watchOutside)
			synctest.Sleep(10500 * ms)
			f.locked(func() { must(t, f.setLeafLocked(false)) })
			f.addMember("far", privateIP, peer{reaches: ownIP})
			synctest.Sleep(10 * time.Second)
			f.wantTimes("far dials", c.want)
		})
	}
}

func TestUnverifiedMemberBacksOffUntilTheProbersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{noLeaf: errForbidden})
		f.addMember("near", linkIP, peer{})
		f.addMember("far", privateIP, peer{detour: wire.NoIndirectRoute})
		f.Go(f.watchOutside)
		synctest.Sleep(35500 * ms) // after the fifth check, and long before the sixth
		gaps := f.gaps("far dials", 4)
		between(t, "first retry", gaps[1], 2*time.Second, 3*time.Second)
		between(t, "second retry", gaps[2], 4*time.Second, 5*time.Second)
		between(t, "third retry", gaps[3], 7*time.Second, 9*time.Second)
		f.wantLogged("members in other networks cannot reach this node", true)

		f.addMember("second", privateIP2, peer{reaches: ownIP})
		synctest.Sleep(time.Second)
		f.wantTimes("second dials", "36s")
		f.wantState(dialable)
	})
}

func TestUnconfirmedMappingIsReviewedWhenASecondProberAppears(t *testing.T) {
	for name, c := range map[string]struct {
		second peer
		want   mapping
	}{
		"confirms": {peer{reaches: mappedIP}, publicMapping},
		"silent":   {peer{err: errBroken}, unconfirmedMapping},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(unconfirmedMapping)
			f.proven = scopePublic
			f.addMember("hub", publicIP, peer{reaches: mappedIP})
			f.Go(f.watchOutside)
			synctest.Sleep(5500 * ms)
			f.wantEvents()
			f.addMember("second", publicIP2, c.second)
			synctest.Sleep(2 * time.Second)
			f.wantTimes("second dials", "6s")
			equal(t, "mapping", f.addresses().mapped, c.want)
			synctest.Sleep(2 * time.Second)
			equal(t, "retried", len(f.times("second dials")) > 1, c.want == unconfirmedMapping)
		})
	}
}

func TestProbersCountAsChangedOnlyIfTheyMayGiveAnotherResult(t *testing.T) {
	a, b := prober{&roster.Record{Key: "a"}, scopeLink}, prober{&roster.Record{Key: "b"}, scopeLink}
	far := prober{a.Record, scopePublic}
	for name, c := range map[string]struct {
		before, now []prober
		want        bool
	}{
		"first":          {nil, []prober{a}, true},
		"same":           {[]prober{a}, []prober{a}, false},
		"replaced":       {[]prober{a}, []prober{b}, true},
		"second":         {[]prober{a}, []prober{a, b}, true},
		"another scope":  {[]prober{a, b}, []prober{far}, true},
		"several before": {[]prober{a, b}, []prober{b, a}, false},
	} {
		equal(t, name, probersChanged(c.before, c.now), c.want)
	}
}
