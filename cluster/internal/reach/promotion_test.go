package reach

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

func TestLeafRechecksWithBackoffThatAMoveResets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 1500 * ms
		f := newFixture(t, setup{})
		f.enter(undialable)
		f.addHome("hub", linkIP, peer{})
		f.Go(f.awaitDialable)
		synctest.Sleep(time.Hour)
		gaps := f.gaps("dials", 11)
		between(t, "first delay", gaps[0], 1500*ms, 2*time.Second)
		between(t, "second delay", gaps[1]-timeout, 3*time.Second, 4*time.Second)
		between(t, "longest delay", gaps[10]-timeout, 450*time.Second, 10*time.Minute)

		for len(f.takeEvents()) > 0 { // let a check in progress finish
			synctest.Sleep(timeout)
		}
		f.addSeed("hub", linkIP, peer{reaches: ownIP})
		f.leaf.moved.Notify()
		synctest.Sleep(2 * time.Second)
		f.wantState(dialable)
	})
}

func TestLeafMustBeReachedByItsHomesAndTheFailedProber(t *testing.T) {
	reaching := peer{reaches: ownIP}
	addProber := func(p peer) func(*fixture) {
		return func(f *fixture) { f.addMember("prober", privateIP, p) }
	}
	for name, c := range map[string]struct {
		prepare func(*fixture)
		best    string // the address of the prober in the report
		dials   int
	}{
		"the home reaches it":   {func(*fixture) {}, linkIP, 2},
		"both homes do":         {func(f *fixture) { f.addHome("second", linkIP2, reaching) }, linkIP, 4},
		"one home does not":     {func(f *fixture) { f.addHome("second", linkIP2, peer{}) }, "", 2},
		"a home does only once": {func(f *fixture) { f.addHome("second", linkIP2, peer{reaches: ownIP, losesDial: 2}) }, "", 4},
		"the prober does":       {addProber(reaching), privateIP, 3},
		"the prober does not":   {addProber(peer{}), "", 3},
		"the prober is silent":  {addProber(peer{err: errBroken}), "", 3},
		"the prober is a home":  {func(f *fixture) { f.addHome("prober", privateIP, reaching) }, privateIP, 4},
		"the prober has failed": {func(f *fixture) { f.node.Store(f.addMember("prober", privateIP, peer{}).With(roster.Failed)) }, linkIP, 2},
		"the prober is a leaf":  {func(f *fixture) { f.addMember("prober", privateIP, peer{}).Leaf = true }, linkIP, 2},
		"the leaf has no home": {func(f *fixture) {
			f.addMember("prober", privateIP, reaching)
			f.locked(func() { f.Conns.DropLocked(f.Conns.Homes[0]) })
		}, "", 0},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			failed := f.failureAt(privateIP)
			failed.Member = "prober"
			must(t, f.demote(failed))
			f.addHome("hub", linkIP, reaching)
			c.prepare(f)
			var best netip.Addr
			if report := f.findDialable(); report != nil {
				best = report.at.Addr()
			}
			equal(t, "best prober", best, ip(c.best))
			equal(t, "dial-backs", len(f.find("dials")), c.dials)
		})
	}
}

func TestHomeFirstDialsThePlausibleAddressThatItSees(t *testing.T) {
	const mapped, local = "hub dials " + mappedIP + " for its leaf", "hub dials " + ownIP + " for its leaf"
	for name, c := range map[string]struct {
		setup  setup
		peer   peer
		want   bool
		events []string
	}{
		"mapped":      {setup{}, peer{seenAs: mappedIP, reaches: mappedIP}, true, []string{mapped}},
		"local":       {setup{}, peer{seenAs: mappedIP, reaches: ownIP}, true, []string{mapped, local}},
		"implausible": {setup{}, peer{seenAs: routerIP, reaches: routerIP}, false, []string{local}},
		"advertised":  {setup{advertise: ownIP}, peer{seenAs: mappedIP, reaches: mappedIP}, false, []string{local}},
		"loopback":    {setup{local: loopback}, peer{reaches: loopback}, false, nil},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			equal(t, "dialed", f.isDialedBy(f.addHome("hub", publicIP, c.peer)), c.want)
			f.wantEvents(c.events...)
		})
	}
}

func TestFirstRecordAsAMemberIncludesTheMapping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.enter(undialable)
		f.Roster.Changes.Subscribe(func(c roster.Change) { equal(t, "address", c.Record.Addr, at(mappedIP)) })
		f.Promotions.Subscribe(func(member netip.AddrPort) { f.note("promoted by " + member.Addr().String()) })
		report := f.failureAt(publicIP).proberReport
		report.mapped = publicMapping
		equal(t, "promoted", f.becomeMember(report), true)
		f.wantState(dialable)
		f.wantEvents("announce", "promoted by "+publicIP)
	})
}

func TestLeafKeepsCheckingIfItCannotSignAsAMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.enter(undialable)
		f.publisher.err = errBroken
		f.addHome("hub", linkIP, peer{reaches: ownIP})
		f.Go(f.awaitDialable)
		synctest.Sleep(2 * time.Second)
		f.wantState(undialable)
		f.locked(func() { f.publisher.err = nil })
		synctest.Sleep(4 * time.Second)
		f.wantState(dialable)
	})
}

func TestSoughtLeafTakesOverFromHomesThatAreGone(t *testing.T) {
	const never = -1
	for name, c := range map[string]struct {
		state   reachState
		home    roster.Status
		hasSeed bool
		from    string
		after   time.Duration
	}{
		"stranded":                      {undialable, roster.Left, false, linkIP, 0},
		"a seed may return":             {undialable, roster.Left, true, linkIP, never},
		"a home may return":             {undialable, roster.Failed, false, privateIP, never},
		"sought from the internet":      {undialable, roster.Failed, true, publicIP, 15 * time.Second},
		"sought from a public neighbor": {undialable, roster.Failed, true, "203.0.113.2", never},
		"was a member":                  {demoted, roster.Failed, true, linkIP, 15 * time.Second},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{alsoOnNIC: mappedIP})
			f.enter(c.state)
			f.HasSeed = func() bool { return c.hasSeed }
			f.node.Store(f.addMember("hub", linkIP2, peer{}).With(c.home))
			f.Promotions.Subscribe(func(netip.AddrPort) { t.Error("a promotion was published without a member to join") })
			f.Go(f.awaitDialable)
			for range 20 {
				f.NoteSought(ip(c.from))
				synctest.Sleep(time.Second)
			}
			if c.after == never {
				f.wantState(c.state)
				return
			}
			f.wantState(unchecked)
			f.wantTimes("announce", c.after.String())
		})
	}
}

func TestTakeoverWaitsAgainAfterTheLeafHadAHome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.enter(demoted)
		seekFor := func(seconds int) {
			for range seconds {
				f.NoteSought(ip(publicIP))
				synctest.Sleep(time.Second)
			}
		}
		f.Go(f.awaitDialable)
		seekFor(10)
		home := f.addHome("hub", linkIP, peer{})
		seekFor(25)
		f.locked(func() { f.Conns.DropLocked(home) })
		seekFor(14)
		f.wantState(demoted)
		seekFor(4)
		f.wantState(unchecked)
	})
}
