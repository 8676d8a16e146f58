package leaf

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
)

func TestPowerSavingLeafDialsOnlyBrieflyAfterTenSeconds(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(errSilent, memberNames...)
		f.loseHomes()
		f.want("rejoin", f.wantsRejoin(), true)
		sleep(10 * time.Second)
		f.want("sleeping", f.leaf.IsSleeping(), false)
		f.want("dials while eager", len(f.dials.take()), 22)
		sleep(14*time.Second - 1)
		f.want("sleeping", f.leaf.IsSleeping(), true)
		f.wantDials()
		sleep(homeconn.PowerSaveInterval)
		f.want("dials in one interval", len(f.dials.take()), 4)

		f.fail(nil, memberNames...)
		f.leaf.NoteNetworkChange()
		sleep(0)
		f.want("dials after a network change", len(f.dials.take()) >= 2, true)
	}, savingPower)
}

func TestOnlyAHomelessLeafRestartsItsBackoffs(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustJoin("a")
		f.wantsRejoin()
		state := &dialState{failures: 3, next: time.Now().Add(time.Hour)}
		f.locked(func() { f.leaf.tried["b"] = state })
		f.leaf.NoteNetworkChange()
		f.want("failures while online", state.failures, 3)
		f.want("rejoin", f.wantsRejoin(), false)
		f.home("a").hangUp()
		f.want("failures", state.failures, 0)
	})
}

// The host's routes are not under the test's control, so IsWatched ends each check before they are read.
func TestOtherLeavesConsiderSleepOnlyIfNoMemberHasARoute(t *testing.T) {
	run(t, func(f *fixture) {
		f.leaf.admitted = true
		check := func(want bool) {
			f.Helper()
			asked := false
			f.leaf.IsWatched = func() bool { asked = true; return false }
			f.want("sleeping", f.leaf.IsSleeping(), false)
			f.want("considered", asked, want)
		}
		check(false)
		f.leaf.tried["a"] = &dialState{err: errNoRoute}
		check(true)
		f.leaf.tried["b"] = &dialState{err: errRefused}
		check(false)
	})
}

func TestPresenceChecksPauseWhileTheLeafSleeps(t *testing.T) {
	run(t, func(f *fixture) {
		pause := func(timeout, overAfter time.Duration) time.Duration {
			ctx, cancel := context.WithTimeout(f.Ctx, timeout)
			defer cancel()
			begun := time.Now()
			f.leaf.Presence.Pause(ctx, func() bool { return time.Since(begun) >= overAfter })
			return time.Since(begun)
		}
		f.want("awake", pause(time.Hour, time.Hour), "0s")
		f.leaf.admitted = true
		f.want("asleep", pause(time.Hour, time.Hour), homeconn.PowerSaveInterval)
		f.want("over", pause(time.Hour, 3*time.Second), 2*heartbeat)
		f.want("cancelled", pause(time.Second, time.Hour), time.Second)
	}, savingPower)
}

func TestLeafWithALateHomeDoesNotSleep(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustJoin("a")
		f.home("a").isFrozen.Store(true)
		sleep(3 * time.Second)
		f.locked(func() { f.want("phase", f.leaf.phaseLocked(), phaseLate) })
		f.want("sleeping", f.leaf.IsSleeping(), false)
	}, savingPower)
}
