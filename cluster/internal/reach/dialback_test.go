package reach

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestOnlyTheArrivalOfTheTokenProvesADialBack(t *testing.T) {
	for name, c := range map[string]struct {
		peer      peer
		isPrivate bool
		cause     error
		takes     time.Duration
	}{
		"arrives":                 {peer: peer{reaches: ownIP}},
		"refused":                 {peer: peer{outcome: wire.PortRefused}, cause: errPortRefused},
		"unanswered":              {cause: mlnet.ErrNoAnswer},
		"only claimed":            {peer: peer{outcome: wire.Connected}, cause: errOtherAnswer, takes: 1500 * ms},
		"claimed, private port":   {peer: peer{outcome: wire.Connected}, isPrivate: true},
		"unanswered private port": {isPrivate: true, cause: mlnet.ErrNoAnswer},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.port.IsPrivate = c.isPrivate
			f.addSeed("hub", linkIP, c.peer)
			v, err := f.Check(t.Context(), at(linkIP), at(ownIP))
			must(t, err)
			equal(t, "result", v.Failure, Failure{Member: "hub", Addr: at(ownIP), SeenAs: ip(ownIP), Cause: c.cause})
			equal(t, "duration", time.Since(f.began), c.takes)
			f.wantState(unchecked)
		})
	}
}

func TestDialBackTimeoutIncludesThreeRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.dialer.roundTrip = 100 * ms
		f.addSeed("hub", linkIP, peer{})
		_, err := f.Check(t.Context(), at(linkIP), at(ownIP))
		must(t, err)
		equal(t, "timeout", f.find("dials")[0].timeout, 1800*ms)
	})
}

func TestCancelledCheckHasNoResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addSeed("hub", linkIP, peer{outcome: wire.Connected})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := f.Check(ctx, at(linkIP), at(ownIP))
		wantError(t, err, context.DeadlineExceeded)
		equal(t, "duration", time.Since(f.began), time.Second)
	})
}

func TestWaitForTheTokenExtendsTheDeadlineOfAJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addSeed("hub", linkIP, peer{outcome: wire.Connected})
		ctx, cancel := mlnet.WithRoundTripTimeout(t.Context(), time.Second, 1)
		defer cancel()
		v, err := f.Check(ctx, at(linkIP), at(ownIP))
		must(t, err)
		equal(t, "cause", v.Cause, errOtherAnswer)
	})
}

func TestOnlyMemberOnSameHostIsAskedToDialLoopback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{local: loopback})
		for addr, cause := range map[string]error{linkIP: ErrLoopback, loopback: nil} {
			f.addSeed(addr, addr, peer{reaches: loopback})
			v, err := f.Check(t.Context(), at(addr), at(loopback))
			must(t, err)
			equal(t, "cause", v.Cause, cause)
		}
		equal(t, "dials by the other host", len(f.find(linkIP+" dials")), 0)
	})
}

func TestAskWhereSeenDetectsTranslation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		for _, seen := range []string{ownIP, mappedIP} {
			f.addSeed("hub", publicIP, peer{seenAs: seen})
			v, err := f.AskWhereSeen(t.Context(), at(publicIP))
			must(t, err)
			equal(t, "result", v.Failure, Failure{Member: "hub", SeenAs: ip(seen)})
			equal(t, "translated", v.translated, seen != ownIP)
			f.wantEvents("hub reports the source")
		}
	})
}

func TestCheckOverControlWaitsForTheRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.dialer.roundTrip = 100 * ms
		home := f.addHome("hub", linkIP, peer{reaches: ownIP})
		equal(t, "reached at its own address", f.checkOverControl(home.Conn, at(ownIP)), true)
		equal(t, "reached at another address", f.checkOverControl(home.Conn, at(movedIP)), false)
		equal(t, "timeout", f.find("dials")[0].timeout, 1800*ms)
		equal(t, "duration", time.Since(f.began), 2*time.Second)
	})
}

func TestDetourIsInconclusiveWithoutAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.addSeed("hub", linkIP, peer{detour: wire.NoIndirectRoute})
		f.addSeed("broken", linkIP2, peer{detour: wire.NoIndirectRoute, err: errBroken})
		equal(t, "answered", f.askForDetour(t.Context(), at(linkIP)), wire.NoIndirectRoute)
		equal(t, "not answered", f.askForDetour(t.Context(), at(linkIP2)), wire.NoAnswer)
		equal(t, "timeout", f.find("detour")[0].timeout, 4*time.Second)
	})
}
