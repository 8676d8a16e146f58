package reach

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

var (
	publicMapping      = mapping{ip: ip(mappedIP), scope: scopePublic}
	mainMapping        = mapping{ip: ip(mappedIP), scope: scopePublic, main: true}
	unconfirmedMapping = mapping{ip: ip(mappedIP), scope: scopePublic, sole: "hub"}
	privateMapping     = mapping{ip: ip(routerIP), scope: scopePrivate}
)

func TestRecordListsTheAddressesInOrder(t *testing.T) {
	for name, c := range map[string]struct {
		own  addresses
		leaf bool
		want []string
	}{
		"local":        {addresses{local: ip(ownIP)}, false, []string{ownIP}},
		"moved":        {addresses{local: ip(movedIP)}, false, []string{movedIP}},
		"all":          {addresses{ip(ownIP), publicMapping, ip(ownIPv6)}, false, []string{ownIP, mappedIP, ownIPv6}},
		"main mapping": {addresses{ip(ownIP), mainMapping, ip(ownIPv6)}, false, []string{mappedIP, ownIP, ownIPv6}},
		"duplicate":    {addresses{ip(ownIP), mapping{ip: ip(ownIPv6)}, ip(ownIPv6)}, false, []string{ownIP, ownIPv6}},
		"leaf":         {addresses{ip(ownIP), mainMapping, ip(ownIPv6)}, true, []string{ownIP}},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.publisher.metadata.Home = true
			f.locked(func() { must(t, f.signLocked(c.own, c.leaf)) })
			f.wantAddrs(c.want...)
			r := f.Roster.Self()
			equal(t, "overrides the initial address", r.At.IsValid(), c.want[0] != ownIP)
			equal(t, "leaf", r.Leaf, c.leaf)
			equal(t, "home", r.Home, !c.leaf)
			if c.leaf {
				c.own.mapped = mapping{}
			}
			equal(t, "remembered addresses", f.addresses(), c.own)
		})
	}
}

func TestAddressesAreUnchangedIfSigningFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.signMapping(publicMapping)
		equal(t, "home", f.Roster.Self().Home, false)
		f.publisher.err = errBroken
		f.locked(func() { wantError(t, f.setMappingLocked(privateMapping), errBroken) })
		equal(t, "mapping", f.addresses().mapped, publicMapping)
		f.wantEvents()
	})
}

func TestChangedMappingIsAnnounced(t *testing.T) {
	renumbered := mapping{ip: ip("203.0.113.2"), scope: scopePublic}
	for name, c := range map[string]struct {
		setup         setup
		before, after mapping
		isMove        bool
		logged        string
	}{
		"new":                 {after: publicMapping, logged: "at a mapped address"},
		"withdrawn":           {before: publicMapping, logged: "no longer reachable"},
		"wider":               {before: privateMapping, after: publicMapping, logged: "at a mapped address"},
		"renumbered router":   {before: renumbered, after: publicMapping, isMove: true, logged: "at a mapped address"},
		"address of the host": {setup: setup{alsoOnNIC: mappedIP}, before: renumbered, after: publicMapping, logged: "at a mapped address"},
		"only confirmed":      {before: unconfirmedMapping, after: publicMapping},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.signMapping(c.before)
			f.locked(func() { must(t, f.setMappingLocked(c.after)) })
			equal(t, "mapping", f.addresses().mapped, c.after)
			equal(t, "announced", len(f.find("announce")) == 1, c.logged != "")
			equal(t, "move", len(f.find("note move")) == 1, c.isMove)
			f.wantLogged(c.logged, true)
			f.wantLogged("WARN", false)
		})
	}
}

func TestMappingThatDoesNotFitIsLoggedAndSignedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{alsoOnNIC: ownIPv6})
		f.publisher.space = 0
		f.locked(func() { must(t, f.setMappingLocked(publicMapping)) })
		f.wantLogged("does not fit", true)
		f.publisher.space = 2
		f.updateOtherFamily()
		f.wantAddrs(ownIP, mappedIP, ownIPv6)
	})
}

func TestOnlyTheCheckedMappingIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.signMapping(publicMapping)
		f.proven = scopePublic
		must(t, f.dropMapping(ip(routerIP)))
		f.wantAddrs(ownIP, mappedIP)
		equal(t, "proven scope", f.proven, scopePublic)
		must(t, f.dropMapping(ip(mappedIP)))
		f.wantAddrs(ownIP)
		equal(t, "proven scope", f.proven, scopeHost)
	})
}

func TestObserverSignsNoAddressOfTheOtherFamily(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{observer: true, alsoOnNIC: ownIPv6})
		f.updateOtherFamily()
		f.wantAddrs(ownIP)
	})
}

func TestOnlyAGuessedAddressMayBeMapped(t *testing.T) {
	for s, want := range map[setup]bool{{}: true, {advertise: ownIP}: false, {observer: true}: false, {local: loopback}: false} {
		synctest.Test(t, func(t *testing.T) { equal(t, fmt.Sprintf("%+v", s), newFixture(t, s).mayMap(), want) })
	}
}

func TestProberIsBelievedOnlyAboutItsOwnKindOfNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const secondNIC = "10.3.0.1"
		f := newFixture(t, setup{alsoOnNIC: secondNIC})
		for _, c := range []struct {
			prober, seen string
			want         bool
		}{
			{publicIP, mappedIP, true},
			{privateIP, routerIP, true},
			{linkIP, linkIP2, true},
			{publicIP, secondNIC, true},
			{publicIP, routerIP, false},
			{privateIP, mappedIP, false},
			{linkIP, routerIP, false},
			{peerIPv6, "fd00::1", false},
			{publicIP, publicIP, false},
			{linkIP, ownIP, false},
			{linkIP, "169.254.0.1", false},
			{loopback, linkIP, false},
		} {
			equal(t, c.prober+" sees "+c.seen, f.isPlausible(at(c.prober), ip(c.seen)), c.want)
		}
	})
}

func TestMappingNeedsNineDialBacks(t *testing.T) {
	for name, c := range map[string]struct {
		setup setup
		peer  peer
		want  mapping
		dials int
	}{
		"all arrive":          {peer: peer{seenAs: mappedIP}, want: unconfirmedMapping, dials: 9},
		"the first is lost":   {peer: peer{seenAs: mappedIP, losesDial: 1}, dials: 1},
		"the last is lost":    {peer: peer{seenAs: mappedIP, losesDial: 9}, dials: 9},
		"address of the host": {setup: setup{alsoOnNIC: mappedIP}, peer: peer{seenAs: mappedIP}, want: publicMapping, dials: 1},
		"implausible":         {peer: peer{seenAs: routerIP}},
		"no answer":           {peer: peer{seenAs: mappedIP, err: errBroken}},
		"led back":            {peer: peer{seenAs: mappedIP, answersAs: "self"}, dials: 1},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			c.peer.reaches = c.peer.seenAs
			f.addSeed("hub", publicIP, c.peer)
			equal(t, "mapping", f.searchMapping(t.Context(), at(publicIP), ip("")), c.want)
			equal(t, "dial-backs", len(f.find("dials")), c.dials)
		})
	}
}

func TestAddressOfAnotherLiveMemberIsNotMapped(t *testing.T) {
	for _, c := range []struct {
		name, addr string
		status     roster.Status
		want       mapping
	}{
		{"other", mappedIP, roster.Alive, mapping{}},
		{"other", mappedIP, roster.Failed, unconfirmedMapping},
		{"other", linkIP, roster.Alive, unconfirmedMapping},
		{"self", mappedIP, roster.Alive, unconfirmedMapping},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.node.Store(f.addMember(c.name, c.addr, peer{}).With(c.status))
			f.addSeed("hub", publicIP, peer{reaches: mappedIP})
			equal(t, fmt.Sprint(c.status, " ", c.name, " at ", c.addr), f.searchMapping(t.Context(), at(publicIP), ip(mappedIP)), c.want)
		})
	}
}

func TestSearchIsBriefOnlyIfItDelaysANodeThatMayBecomeALeaf(t *testing.T) {
	for name, c := range map[string]struct {
		noLeaf error
		state  reachState
		want   time.Duration
	}{
		"joining":          {nil, unchecked, 250 * ms},
		"established":      {nil, dialable, 1500 * ms},
		"cannot be a leaf": {errForbidden, unchecked, 1500 * ms},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{noLeaf: c.noLeaf})
			f.enter(c.state)
			f.addSeed("hub", publicIP, peer{})
			f.searchMapping(t.Context(), at(publicIP), ip(mappedIP))
			equal(t, "timeout", f.find("dials")[0].timeout, c.want)
		})
	}
}

func TestSecondProberConfirmsOrContradictsAMapping(t *testing.T) {
	for name, c := range map[string]struct {
		at   string
		peer peer
		want mapping
	}{
		"reaches it":             {publicIP2, peer{reaches: mappedIP}, publicMapping},
		"sees it":                {publicIP2, peer{seenAs: mappedIP}, publicMapping},
		"finds another node":     {publicIP2, peer{seenAs: mappedIP, outcome: wire.Connected}, mapping{}},
		"sees another address":   {publicIP2, peer{}, mapping{}},
		"does not answer":        {publicIP2, peer{err: errBroken}, unconfirmedMapping},
		"is the first prober":    {publicIP2, peer{reaches: mappedIP, answersAs: "hub"}, unconfirmedMapping},
		"is this node":           {publicIP2, peer{reaches: mappedIP, answersAs: "self"}, unconfirmedMapping},
		"is nearer":              {privateIP, peer{reaches: mappedIP}, unconfirmedMapping},
		"turns out to be nearer": {publicIP2, peer{foundAt: privateIP}, unconfirmedMapping},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(unconfirmedMapping)
			f.addMember("hub", publicIP, peer{reaches: mappedIP})
			f.addMember("second", c.at, c.peer)
			must(t, f.reviewMapping(unconfirmedMapping))
			equal(t, "mapping", f.addresses().mapped, c.want)
			equal(t, "dials by the first prober", len(f.find("hub dials")), 0)
			f.wantLogged("do not confirm", c.want == mapping{})
		})
	}
}

func TestOneOfThreeProbersSufficesToConfirmAMapping(t *testing.T) {
	for name, other := range map[string]peer{"contradicting": {}, "silent": {err: errBroken}, "nearer": {foundAt: privateIP}} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("a", "198.51.100.11", other)
			f.addMember("b", "198.51.100.12", other)
			f.addMember("c", "198.51.100.13", peer{reaches: mappedIP})
			for range 20 { // the order of the probers varies
				equal(t, "mapping", f.corroborate(t.Context(), unconfirmedMapping), publicMapping)
			}
		})
	}
}

func TestAtMostThreeProbersAreAskedToConfirmAMapping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		for i := range 5 {
			f.addMember(fmt.Sprint("member", i), fmt.Sprint("198.51.100.1", i), peer{})
		}
		f.corroborate(t.Context(), publicMapping)
		f.wantEvents()
		f.corroborate(t.Context(), unconfirmedMapping)
		equal(t, "dial-backs", len(f.find("dials")), 3)
	})
}

func TestReviewDoesNotRestoreAReplacedMapping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.signMapping(unconfirmedMapping)
		f.addMember("second", publicIP2, peer{reaches: mappedIP})
		f.dialer.onCheck = func() { f.signMapping(privateMapping) }
		must(t, f.reviewMapping(unconfirmedMapping))
		equal(t, "mapping", f.addresses().mapped, privateMapping)
	})
}
