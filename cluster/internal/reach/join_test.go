package reach

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
)

func TestJoinDecidesBetweenMemberAndLeaf(t *testing.T) {
	const (
		exchange  = "exchange"
		dial      = "hub dials " + ownIP
		askSource = "hub reports the source"
		asLeaf    = "join as a leaf at "
	)
	reaching, tunnel := peer{reaches: ownIP}, peer{seenAs: loopback}
	observer, noLeaf, both := setup{observer: true}, setup{noLeaf: errForbidden}, setup{observer: true, noLeaf: errForbidden}
	for name, c := range map[string]struct {
		setup       setup
		before      reachState
		isListed    bool // the seed is in the member list before the join
		isAnnounced bool // the exchange lists the seed at the dialed address
		seed        string
		peer        peer
		exchangeErr error

		events []string
		after  reachState
		err    error
	}{
		"reachable":          {seed: linkIP, peer: reaching, events: []string{dial, exchange}, after: dialable},
		"unreachable":        {seed: linkIP, events: []string{dial, asLeaf + linkIP}, after: undialable},
		"cannot be a leaf":   {setup: noLeaf, seed: linkIP, events: []string{dial}, err: errForbidden},
		"no answer":          {seed: linkIP, peer: peer{err: errBroken}, events: []string{dial}, err: errBroken},
		"failed exchange":    {seed: linkIP, peer: reaching, exchangeErr: errBroken, events: []string{dial, exchange}, after: dialable, err: errBroken},
		"seed has this name": {seed: linkIP, peer: peer{answersAs: "self"}, events: []string{dial, exchange}},
		"already a leaf":     {before: undialable, seed: linkIP, events: []string{asLeaf + linkIP}, after: undialable},
		"already checked":    {before: dialable, seed: linkIP, events: []string{exchange}, after: dialable},
		"in a cluster":       {isListed: true, seed: linkIP, events: []string{exchange}},
		"moved":              {before: moved, isListed: true, seed: linkIP, peer: reaching, events: []string{dial, exchange}, after: dialable},

		"own host":                  {seed: ownIP, events: []string{askSource, exchange}},
		"own host, no answer":       {seed: ownIP, peer: peer{err: errBroken}, events: []string{askSource, exchange}},
		"own host, no leaf":         {setup: noLeaf, seed: ownIP, events: []string{exchange, askSource}},
		"own host, announced":       {setup: noLeaf, seed: ownIP, isAnnounced: true, events: []string{exchange}},
		"own host, failed exchange": {setup: noLeaf, seed: ownIP, exchangeErr: errBroken, events: []string{exchange}, err: errBroken},
		"tunnel":                    {seed: ownIP, peer: tunnel, events: []string{askSource, dial, asLeaf + ownIP}, after: undialable},
		"tunnel, no leaf":           {setup: noLeaf, seed: ownIP, peer: tunnel, events: []string{exchange, askSource, dial}, err: errForbidden},
		"tunnel, observer":          {setup: observer, seed: ownIP, peer: tunnel, events: []string{exchange, askSource, dial, asLeaf + ownIP}, after: undialable},
		"tunnel, observer, no leaf": {setup: both, seed: ownIP, peer: tunnel, events: []string{exchange}},
		"tunnel, observer with the seed's name": {
			setup: observer, seed: ownIP, peer: peer{seenAs: loopback, answersAs: "self"},
			events: []string{exchange, askSource, dial, asLeaf + ownIP}, after: undialable,
		},

		"observer":                  {setup: observer, seed: linkIP, events: []string{askSource, exchange}},
		"observer, no answer":       {setup: observer, seed: linkIP, peer: peer{err: errBroken}, events: []string{askSource, exchange}},
		"observer, no leaf":         {setup: both, seed: linkIP, events: []string{exchange}},
		"observer behind NAT":       {setup: observer, seed: publicIP, peer: peer{seenAs: mappedIP}, events: []string{askSource, exchange, asLeaf + publicIP}, after: undialable},
		"observer, failed exchange": {setup: observer, seed: publicIP, peer: peer{seenAs: mappedIP}, exchangeErr: errBroken, events: []string{askSource, exchange}, err: errBroken},
		"observer at loopback":      {setup: setup{observer: true, local: loopback}, seed: linkIP, events: []string{asLeaf + linkIP}, after: undialable},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.enter(c.before)
			f.addSeed("hub", c.seed, c.peer)
			if c.isListed {
				f.addMember("hub", c.seed, c.peer)
			}
			err := f.Join(t.Context(), at(c.seed), func() error {
				time.Sleep(ms) // an observer's concurrent check comes first
				f.note(exchange)
				if c.isAnnounced {
					f.addMember("hub", c.seed, c.peer)
				}
				return c.exchangeErr
			})
			wantError(t, err, c.err)
			f.wantEvents(c.events...)
			f.wantState(c.after)
		})
	}
}

func TestOutrunCheckIsFinishedInTheBackground(t *testing.T) {
	for name, c := range map[string]struct {
		cause, seedErr error
		want           reachState
	}{
		"outrun":          {mlnet.ErrOutrun, nil, dialable},
		"cancelled":       {context.Canceled, nil, unchecked},
		"permanent error": {mlnet.ErrOutrun, errForbidden, unchecked},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			ctx, cancel := context.WithCancelCause(t.Context())
			f.addSeed("slow", linkIP, peer{hangs: true, err: c.seedErr})
			time.AfterFunc(time.Second, func() {
				f.addMember("fast", linkIP2, peer{reaches: ownIP})
				cancel(c.cause)
			})
			equal(t, "join failed", f.Join(ctx, at(linkIP), nil) != nil, true)
			f.wantState(c.want)
		})
	}
}

func TestBackgroundCheckRetriesUntilItHasAResult(t *testing.T) {
	for name, c := range map[string]struct {
		setup   setup
		peer    peer
		joinErr error
		dials   int // in two seconds, which is enough for one retry
		warns   bool
	}{
		"reachable":         {peer: peer{reaches: ownIP}, dials: 1},
		"becomes a leaf":    {dials: 1},
		"no answer":         {peer: peer{err: errBroken}, dials: 2},
		"no home":           {joinErr: errBroken, dials: 2, warns: true},
		"permanent refusal": {setup: setup{noLeaf: errForbidden}, dials: 1, warns: true},
		"observer":          {setup: setup{observer: true}},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.setup)
			f.addMember("hub", linkIP, c.peer)
			f.leaf.err = c.joinErr
			f.dialer.onCheck = func() { time.Sleep(ms) }
			f.finishFirstCheck()
			f.finishFirstCheck() // joins the first
			synctest.Sleep(2 * time.Second)
			equal(t, "dial-backs", len(f.find("dials")), c.dials)
			equal(t, "still running", f.isFinishing.Load(), c.dials == 2)
			f.wantLogged("receives no inbound traffic", c.warns)
		})
	}
}

func TestBackgroundCheckNeedsAProber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		must(t, f.checkAtMember(t.Context()))
		f.finishFirstCheck()
		synctest.Wait()
		equal(t, "still running", f.isFinishing.Load(), false)
	})
}

func TestSilentProberIsFollowedByADistantOne(t *testing.T) {
	for range 10 { // the order of the probers varies
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.addMember("far", privateIP, peer{hangs: true})
			for i := range 5 {
				f.addMember(fmt.Sprint("near", i), fmt.Sprint("10.0.0.1", i), peer{hangs: true})
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			must(t, f.checkAtMember(ctx))
			f.wantTimes("dials", "0s 3s 6s")
			between(t, "time of the distant check", f.gaps("far dials", 1)[0], 0, 3*time.Second)
		})
	}
}

func TestNoFurtherProberIsAskedOnceAnotherCheckHasDecided(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addMember("a", linkIP, peer{err: errBroken})
		f.addMember("b", linkIP2, peer{err: errBroken})
		f.dialer.onCheck = func() { must(t, f.accept(f.successAt(linkIP))) }
		must(t, f.checkAtMember(t.Context()))
		equal(t, "dial-backs", len(f.find("dials")), 1)
	})
}

func TestProvenScopeOnlyGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		must(t, f.accept(f.successAt(privateIP)))
		must(t, f.accept(f.successAt(linkIP)))
		equal(t, "proven scope", f.proven, scopePrivate)
	})
}

func TestReportIsNotAcceptedByALeafOrWithoutASignature(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.publisher.err = errBroken
		wantError(t, f.accept(f.successAt(linkIP)), errBroken)
		f.wantState(unchecked)
		f.publisher.err = nil
		f.enter(demoted)
		must(t, f.accept(f.successAt(linkIP)))
		f.wantState(demoted)
	})
}

// The node moves after a check has finished, just before the result is applied.
func TestAddressComparisonAndApplyingAReportAreAtomic(t *testing.T) {
	for name, c := range map[string]struct {
		before, after reachState
		apply         func(*fixture, *failure)
	}{
		"success":   {unchecked, moved, func(f *fixture, r *failure) { must(f.t, f.accept(r.proberReport)) }},
		"failure":   {dialable, moved, func(f *fixture, r *failure) { must(f.t, f.demote(r)) }},
		"promotion": {demoted, demoted, func(f *fixture, r *failure) { equal(f.t, "promoted", f.becomeMember(r.proberReport), false) }},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.enter(c.before)
			result := f.failureAt(publicIP)
			result.mapped = publicMapping
			f.publisher.beforeUpdate = func() { f.moveTo(ip(movedIP)) }
			c.apply(f, result)
			f.wantState(c.after)
			f.wantAddrs(movedIP)
			equal(t, "proven scope", f.proven, scopeHost)
			equal(t, "joins as a leaf", len(f.find("join as a leaf")), 0)
		})
	}
}

func TestMappingBecomesTheMainAddressOnlyIfNoPeerDialsAnother(t *testing.T) {
	oldMain := mapping{ip: ip("203.0.113.2"), scope: scopePublic, main: true}
	otherFamily := mapping{ip: ip(ownIPv6), scope: scopeOtherFamily}
	for name, c := range map[string]struct {
		state                reachState
		present, found, want mapping
		isLocalReached       bool
	}{
		"joining":             {state: unchecked, found: publicMapping, want: mainMapping},
		"leaf":                {state: undialable, found: publicMapping, want: mainMapping},
		"established":         {state: dialable, found: publicMapping, want: publicMapping},
		"replaces a main one": {state: dialable, present: oldMain, found: publicMapping, want: mainMapping},
		"local address works": {state: unchecked, found: publicMapping, want: publicMapping, isLocalReached: true},
		"other family":        {state: unchecked, found: otherFamily, want: otherFamily},
		"none found":          {state: dialable, present: mainMapping, found: mapping{scope: scopePublic}, want: mainMapping},
		"same address":        {state: dialable, present: publicMapping, found: unconfirmedMapping, want: publicMapping},
		"narrower":            {state: dialable, present: publicMapping, found: privateMapping, want: publicMapping},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.signMapping(c.present)
			f.enter(c.state)
			report := f.failureAt(publicIP).proberReport
			report.mapped = c.found
			if c.isLocalReached {
				report.Cause = nil
			}
			f.locked(func() { equal(t, "mapping", f.mappingOfLocked(report), c.want) })
		})
	}
}
