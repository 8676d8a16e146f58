package reach

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

func TestScopeGrowsWithNetworkDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		for addr, want := range map[string]scope{
			ownIP: scopeHost, linkIP: scopeLink, loopback: scopeLink, "fe80::1": scopeLink,
			privateIP: scopePrivate, peerIPv6: scopeOtherFamily, publicIP: scopePublic,
		} {
			equal(t, addr, f.scopeOf(ip(addr), ip(ownIP)), want)
		}
	})
}

func namesOf(probers []prober) string {
	var names []string
	for _, p := range probers {
		names = append(names, p.Name)
	}
	slices.Sort(names)
	return fmt.Sprint(names)
}

func TestProbersAreLiveMembersOnOtherHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("neighbor", ownIP, peer{})
		f.addMember("self", linkIP2, peer{})
		f.node.Store(f.addMember("failed", publicIP, peer{}).With(roster.Failed))
		f.addMember("near", linkIP, peer{})
		f.addMember("far1", privateIP, peer{})
		f.addMember("far2", privateIP2, peer{})
		for range 20 { // the order of the members varies
			all := f.probers()
			equal(t, "farthest", namesOf(farthest(all)), "[far1 far2]")
			equal(t, "probers", namesOf(all), "[far1 far2 near]")
		}
	})
}

func TestPrivateAddressProvesAtMostPrivateScope(t *testing.T) {
	for name, c := range map[string]struct {
		report proberReport
		want   scope
	}{
		"private from the link":     {proberReport{Result: &Result{Addr: at(ownIP)}, scope: scopeLink}, scopeLink},
		"private from the internet": {proberReport{Result: &Result{Addr: at(ownIP)}, scope: scopePublic}, scopePrivate},
		"public":                    {proberReport{Result: &Result{Addr: at(mappedIP)}, scope: scopePublic}, scopePublic},
		"mapped":                    {proberReport{Result: &Result{Addr: at(ownIP)}, scope: scopePublic, mapped: publicMapping}, scopePublic},
	} {
		equal(t, name, c.report.proves(), c.want)
	}
}

func TestNodeIsNotItsOwnProber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		_, err := f.ask(t.Context(), f.addMember("hub", linkIP, peer{answersAs: "self", reaches: ownIP}))
		wantError(t, err, seeds.ErrSelf)
	})
}

func TestCheckIsRepeatedIfTheAddressChanges(t *testing.T) {
	for name, isCancelled := range map[string]bool{"running": false, "cancelled": true} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{advertise: "self.example"})
			f.addSeed("hub", linkIP, peer{reaches: movedIP})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			f.dialer.onCheck = func() {
				f.changeLocal(movedIP)
				if isCancelled {
					cancel()
				}
			}
			report, err := f.examine(ctx, at(linkIP))
			if isCancelled {
				wantError(t, err, context.Canceled)
				f.wantEvents("hub dials " + ownIP)
				return
			}
			must(t, err)
			equal(t, "reached", report.reached(), true)
			f.wantEvents("hub dials "+ownIP, "hub dials "+movedIP)
		})
	}
}

func TestNodeThatCannotBeALeafWaitsLongerForADialBack(t *testing.T) {
	for noLeaf, want := range map[error]time.Duration{nil: 1500 * ms, errForbidden: 3500 * ms} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{noLeaf: noLeaf})
			f.addSeed("hub", linkIP, peer{})
			_, err := f.examine(t.Context(), at(linkIP))
			must(t, err)
			equal(t, "timeout", f.find("dials")[0].timeout, want)
		})
	}
}

func TestMappedAddressIsTriedFirstInItsScope(t *testing.T) {
	m := mapping{ip: ip(routerIP), scope: scopePrivate}
	for name, c := range map[string]struct {
		at     string
		peer   peer
		mapped mapping
		cause  error
		events []string
	}{
		"reached":     {privateIP, peer{reaches: routerIP}, m, errNotTried, []string{"hub dials " + routerIP}},
		"not reached": {privateIP, peer{reaches: ownIP}, mapping{}, nil, []string{"hub dials " + routerIP, "hub dials " + ownIP}},
		"other scope": {linkIP, peer{reaches: ownIP}, mapping{}, nil, []string{"hub dials " + ownIP}},
		"no answer":   {at: privateIP, peer: peer{err: errBroken}, events: []string{"hub dials " + routerIP}},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(m)
			f.addSeed("hub", c.at, c.peer)
			report, err := f.examine(t.Context(), at(c.at))
			wantError(t, err, c.peer.err)
			f.wantEvents(c.events...)
			if err == nil {
				equal(t, "address", report.Addr, at(ownIP))
				equal(t, "mapping", report.mapped, c.mapped)
				equal(t, "cause", report.Cause, c.cause)
			}
		})
	}
}

func TestMappingIsSoughtIfTheLocalAddressMayFail(t *testing.T) {
	for name, c := range map[string]struct {
		setup   setup
		at      string
		peer    peer
		mapped  string
		reached bool
		takes   time.Duration
	}{
		"local address works":        {at: privateIP, peer: peer{seenAs: routerIP, reaches: ownIP + " " + routerIP}, reached: true},
		"after the local address":    {at: privateIP, peer: peer{seenAs: routerIP, reaches: routerIP}, mapped: routerIP, reached: true, takes: 1500 * ms},
		"advertised, nearby":         {setup: setup{advertise: ownIP}, at: privateIP, peer: peer{seenAs: routerIP, reaches: routerIP}, takes: 1500 * ms},
		"advertised, distant":        {setup: setup{advertise: ownIP}, at: publicIP, peer: peer{seenAs: mappedIP, reaches: mappedIP}, takes: 1500 * ms},
		"concurrently":               {at: publicIP, peer: peer{seenAs: mappedIP, reaches: mappedIP}, mapped: mappedIP, reached: true},
		"concurrently, in vain":      {at: publicIP, peer: peer{seenAs: mappedIP}, takes: 1500 * ms},
		"concurrently, other family": {at: peerIPv6, peer: peer{seenAs: ownIPv6, reaches: ownIPv6}, mapped: ownIPv6, reached: true},
		"public local address":       {setup: setup{local: "192.0.2.1"}, at: publicIP, peer: peer{seenAs: mappedIP, reaches: mappedIP}, mapped: mappedIP, reached: true, takes: 1500 * ms},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			c.peer.isSlow = true
			f.addSeed("hub", c.at, c.peer)
			report, err := f.examine(t.Context(), at(c.at))
			must(t, err)
			equal(t, "address", report.Addr, f.LocalAddr())
			equal(t, "mapping", report.mapped.ip, ip(c.mapped))
			equal(t, "reached", report.reached(), c.reached)
			equal(t, "duration", time.Since(f.began), c.takes)
		})
	}
}

func TestConcurrentSearchKeepsTheResultForTheLocalAddress(t *testing.T) {
	for name, c := range map[string]peer{
		"both arrive": {seenAs: mappedIP, reaches: mappedIP + " " + ownIP},
		"no answer":   {err: errBroken},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addSeed("hub", publicIP, c)
			f.dialer.onCheck = func() { time.Sleep(ms) } // the search needs more checks, so it finishes last
			report, err := f.examine(t.Context(), at(publicIP))
			wantError(t, err, c.err)
			if err == nil {
				equal(t, "cause", report.Cause, nil)
				equal(t, "mapping", report.mapped.ip, ip(mappedIP))
			}
		})
	}
}
