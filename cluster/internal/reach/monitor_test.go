package reach

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

func TestForcedLeafStartsAsALeaf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{forced: "it is configured"})
		f.wantState(undialable)
		f.locked(func() { equal(t, "reason", f.WhyLeafLocked(), "it is configured") })
	})
}

func TestOnlyAGuessedAddressFollowsTheHost(t *testing.T) {
	for guess, want := range map[string]struct{ first, later []string }{
		seeds.DefaultRoute: {[]string{ownIP, ownIPv6}, []string{movedIP}},
		"":                 {[]string{ownIP}, []string{ownIP}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{alsoOnNIC: ownIPv6})
			f.port.Guess = guess
			f.Start(f.port)
			f.wantAddrs(want.first...)
			f.machine.MoveTo(nil, networks(movedIP)...)
			synctest.Sleep(time.Second)
			f.wantAddrs(want.later...)
			equal(t, "local address", f.LocalAddr(), at(want.later[0]))
		})
	}
}

func TestObserverDoesNotWatchItsReachability(t *testing.T) {
	for isObserver, want := range map[bool]int{false: 2, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{observer: isObserver})
			f.addMember("hub", linkIP, peer{reaches: ownIP})
			f.Start(f.port)
			synctest.Sleep(time.Minute)
			equal(t, "dial-backs", len(f.find("dials")), want)
		})
	}
}

func TestOuterAddrPrefersAMappedIPv4Address(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		for mapped, want := range map[string]string{"": ownIP, mappedIP: mappedIP, ownIPv6: ownIP} {
			f.signMapping(mapping{ip: ip(mapped)})
			equal(t, "mapped to "+mapped, f.OuterAddr(), at(want))
		}
	})
}

func TestRemoteSeedIsUselessToALoopbackNodeThatCannotBeALeaf(t *testing.T) {
	for name, c := range map[string]struct {
		setup setup
		seed  string
		want  error
	}{
		"remote seed":      {setup{local: loopback, noLeaf: errForbidden}, linkIP, ErrLoopback},
		"local seed":       {setup{local: loopback, noLeaf: errForbidden}, loopback, nil},
		"may be a leaf":    {setup{local: loopback}, linkIP, nil},
		"routable address": {setup{noLeaf: errForbidden}, linkIP, nil},
	} {
		simulate(t, name, func(t *testing.T) { wantError(t, newFixture(t, c.setup).CheckSeed(at(c.seed)), c.want) })
	}
}

func TestOnlyRoutesToThePoolMatterToALeaf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		for i := range homeconn.Pool + 1 {
			equal(t, "addresses", len(f.poolAddrs()), i)
			f.addMember(fmt.Sprint("member", i), fmt.Sprint("10.1.0.", i+1), peer{})
		}
		equal(t, "addresses", len(f.poolAddrs()), homeconn.Pool)
	})
}
