package leaf

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// startJoin joins in the background, with a timeout that Join may extend.
func (f *fixture) startJoin(seed string, timeout time.Duration) *log[error] {
	result := new(log[error])
	f.Go(func() {
		ctx, cancel := mlnet.WithRoundTripTimeout(f.Ctx, timeout, 1)
		defer cancel()
		result.add(f.join(ctx, seed))
	})
	sleep(0)
	return result
}

func TestJoinWaitsForTheListWhileTheHomeIsConnected(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		result := f.startJoin("a", time.Second)
		sleep(time.Minute)
		f.want("calls", f.calls.take(), "[begin]")
		f.sendList(f.home("a"), "a")
		sleep(0)
		f.want("result", result.take(), "[<nil>]")
		f.want("calls", f.calls.take(), "[end]")
	})
}

func TestJoinFailsIfTheSeedRejectsOrHangsUp(t *testing.T) {
	run(t, func(f *fixture) {
		f.fail(io.ErrNoProgress, "b")
		f.want("rejected", f.join(f.Ctx, "b"), io.ErrNoProgress)
		f.want("calls", f.calls.take(), "[begin end]")
		f.isSlow = true
		result := f.startJoin("a", time.Second)
		f.home("a").hangUp()
		f.want("hung up", result.take(), []error{mlnet.ErrHungUp})
	})
}

func TestJoinsAtOneSeedTakeTurns(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		first, second := f.startJoin("a", time.Second), f.startJoin("a", time.Second)
		ctx, cancel := context.WithTimeout(f.Ctx, time.Minute)
		defer cancel()
		f.want("a cancelled wait", f.join(ctx, "a"), context.DeadlineExceeded)
		f.sendList(f.home("a"), "a")
		sleep(0)
		f.want("results", append(first.take(), second.take()...), "[<nil> <nil>]")
		f.wantDials("a")
	})
}

func TestJoinAtAnExistingHomeWaitsOnlyUntilItsTimeout(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		f.connect("a")
		result := f.startJoin("a", time.Second)
		sleep(5 * time.Second)
		f.want("timed out", errors.Is(errors.Join(result.take()...), mlnet.ErrNoAnswer), true)
	})
}

func TestAdmittedLeafDialsOnlyTheSeedsThatRunDoesNot(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(f.members["a"])
		f.mustJoin("a")
		f.wantDials("a")
		f.mustJoin("b") // listed as alive
		f.wantDials()
		f.store(f.members["c"].With(roster.Failed))
		f.mustJoin("c") // Run does not dial a failed member while the leaf is online
		f.wantDials("c")

		f.loseHomes()
		f.locked(func() { f.Roster.RemoveLocked(f.members["d"]) })
		f.store(f.members["b"].With(roster.Failed))
		result := f.startJoin("b", time.Minute)
		f.wantDials()
		f.isSlow = true
		f.startJoin("d", time.Minute) // unknown
		f.wantDials("d")
		f.sendList(f.home("d"), "d")
		sleep(0)
		f.want("result", result.take(), "[this leaf's homes do not list it as alive]")
	})
}

func TestJoinAtAKnownSeedFailsWithoutAHome(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustJoin("a")
		f.loseHomes()
		result := f.startJoin("b", time.Second)
		sleep(time.Second)
		f.want("timed out", errors.Is(errors.Join(result.take()...), mlnet.ErrNoAnswer), true)
	})
}

func TestSeedIsReplacedUnlessTheLeafPrefersIt(t *testing.T) {
	for _, seed := range []string{"b", "c"} {
		run(t, func(f *fixture) {
			f.mustJoin(seed)
			f.start()
			f.wantHomes("a", "b")
		})
	}
	run(t, func(f *fixture) {
		f.mustJoin("d")
		f.start()
		f.wantHomes("d")
	}, observer)
}

func TestSeedIsKeptIfNoOtherMemberAccepts(t *testing.T) {
	run(t, func(f *fixture) {
		f.fail(errRefused, "b", "d")
		f.mustJoin("c")
		f.start()
		f.dials.take()
		sleep(time.Minute)
		f.wantHomes("a", "c")
		f.wantDials()
	})
}
