package reach

import (
	"context"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

func TestMoveIsAtomic(t *testing.T) {
	for name, c := range map[string]struct {
		before, after reachState
		events        []string
	}{
		"member": {dialable, moved, []string{"note move", "network change", "announce"}},
		"leaf":   {demoted, demoted, []string{"forget routes", "network change"}},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(mainMapping)
			f.enter(c.before)
			f.proven = scopePublic
			var published netip.Addr
			f.Moves.Subscribe(func(to netip.Addr) {
				f.wantLockHeld("Moves")
				equal(t, "signed address", f.Roster.SelfLocked().Addr.Addr(), to)
				published = to
			})
			f.afterSigning(func() {
				equal(t, "closed connections", f.dialer.closes != nil, true)
				equal(t, "published move", published, ip(movedIP))
				equal(t, "redials", f.leaf.redials, 1)
				equal(t, "proven scope", f.proven, scopeHost)
				equal(t, "state", f.state, c.after)
			})
			equal(t, "moved", f.moveTo(ip(movedIP)), true)
			f.wantAddrs(movedIP)
			f.wantEvents(c.events...)
			equal(t, "requested a rejoin", len(f.Roster.RejoinRequests()) == 1, c.after == moved)
		})
	}
}

func TestMoveClosesLocalConnectionsFromTheLostAddresses(t *testing.T) {
	for name, s := range map[string]setup{"one family": {}, "both families": {alsoOnNIC: ownIPv6}} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, s)
			f.updateOtherFamily()
			f.moveTo(ip(movedIP))
			for local, want := range map[string]bool{ownIP: true, ownIPv6: s.alsoOnNIC != "", loopback: false, "": false} {
				equal(t, "closes from "+local, f.dialer.closes(conns.Route{Local: ip(local)}), want)
			}
		})
	}
}

func TestMoveThatCannotBeSignedIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.enter(dialable)
		f.publisher.err = errBroken
		f.machine.MoveTo(nil, networks(movedIP)...)
		f.Go(f.watchHost)
		synctest.Sleep(2 * time.Second)
		f.wantLogged("cannot be announced", true)
		f.wantEvents()
		f.wantState(dialable)
		f.locked(func() { f.publisher.err = nil })
		synctest.Sleep(500 * ms)
		f.wantAddrs(movedIP)
	})
}

func TestNodeFollowsItsHostButKeepsItsAddressWhileOffline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.Go(f.watchHost)
		synctest.Sleep(1100 * ms)
		f.machine.MoveTo(nil)
		synctest.Sleep(time.Second)
		f.machine.AddBridge(netip.MustParsePrefix(loopback + "/8"))
		synctest.Sleep(time.Second)
		f.wantEvents()
		f.machine.MoveTo(nil, networks(movedIP)...)
		synctest.Sleep(time.Second)
		f.wantAddrs(movedIP)
		f.wantTimes("announce", "3.5s")
	})
}

func TestOtherFamilyIsPolledEveryFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.Go(f.watchHost)
		f.machine.MoveTo(nil, networks(ownIP, ownIPv6)...)
		synctest.Sleep(4900 * ms)
		f.wantAddrs(ownIP)
		synctest.Sleep(100 * ms)
		f.wantAddrs(ownIP, ownIPv6)
		f.machine.MoveTo(nil, networks(ownIP)...)
		synctest.Sleep(4900 * ms)
		f.wantAddrs(ownIP, ownIPv6)
		synctest.Sleep(100 * ms)
		f.wantAddrs(ownIP)
	})
}

func TestInitialAddressIsNoStopgapIfItHadTheDefaultRouteOrWasDialed(t *testing.T) {
	const firstInterface = "the first address of an interface"
	for name, c := range map[string]struct {
		present, guess string
		state          reachState
		want           bool
	}{
		"default route": {ownIP, seeds.DefaultRoute, unchecked, false},
		"dialed":        {ownIP, firstInterface, dialable, false},
		"never dialed":  {ownIP, firstInterface, unchecked, true},
		"after a move":  {movedIP, seeds.DefaultRoute, dialable, true},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.port.Guess = c.guess
			f.enter(c.state)
			equal(t, "stopgap", f.mayBeStopgap(ip(c.present)), c.want)
		})
	}
}

func TestAdvertisedNameIsResolvedEveryThirtySeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{advertise: "self.example"})
		var answer atomic.Value
		f.Lookup = func(context.Context, string, string) (ips []netip.Addr, _ error) {
			f.note("lookup")
			for text := range strings.FieldsSeq(answer.Load().(string)) {
				ips = append(ips, ip(text))
			}
			if ips == nil {
				return nil, errBroken
			}
			return ips, nil
		}
		f.Start(f.port)
		for _, step := range []struct{ answer, want string }{
			{"", ownIP},
			{loopback + " " + ownIPv6, ownIP},
			{mappedIP + " " + ownIP, ownIP},
			{mappedIP, mappedIP},
		} {
			answer.Store(step.answer)
			synctest.Sleep(30 * time.Second)
			f.wantAddrs(step.want)
		}
		f.wantTimes("lookup", "30s 1m0s 1m30s 2m0s")
	})
}

func TestMoveIsCheckedAndRepeatedUntilTheNodeIsReachable(t *testing.T) {
	for name, c := range map[string]struct {
		setup   setup
		peer    peer
		state   reachState
		gossips int
		retries bool
		warns   bool
	}{
		"reachable":        {peer: peer{reaches: movedIP}, state: dialable, gossips: 1},
		"unreachable":      {state: undialable},
		"no answer":        {peer: peer{err: errBroken}, state: moved, gossips: 30, retries: true},
		"cannot be a leaf": {setup: setup{noLeaf: errForbidden}, state: moved, gossips: 30, retries: true, warns: true},
		"observer":         {setup: setup{observer: true}, peer: peer{reaches: movedIP}, state: moved, gossips: 30},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.addMember("hub", linkIP, c.peer)
			f.machine.MoveTo(nil, networks(movedIP)...)
			f.Go(f.watchHost)
			synctest.Sleep(time.Minute)
			f.wantState(c.state)
			equal(t, "repeats", len(f.times("gossip")), c.gossips)
			equal(t, "retried", len(f.times("dials")) > 1, c.retries)
			f.wantLogged("no inbound traffic at its new address", c.warns)
		})
	}
}

func TestSecondMoveCancelsTheRepeatsOfTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{noLeaf: errForbidden})
		f.addMember("hub", linkIP, peer{hangs: true})
		f.machine.MoveTo(nil, networks(movedIP)...)
		f.Go(f.watchHost)
		synctest.Sleep(1600 * ms)
		f.machine.MoveTo(nil, networks(ownIP)...)
		synctest.Sleep(3 * time.Second)
		f.wantTimes("gossip", "1.5s 3s 4s")
		f.wantLogged("WARN", false)
	})
}
