package leaf

import (
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

func TestLeafKeepsTwoHomesAndAnObserverOne(t *testing.T) {
	runOnline(t, func(f *fixture) {
		sleep(time.Minute)
		f.wantHomes("a", "b")
		f.wantHomeList("a", "b")
		f.wantDials()
	})
	runOnline(t, func(f *fixture) { f.wantHomes("a") }, observer)
}

func TestRunDialsNothingBeforeTheFirstJoin(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(f.members["a"])
		f.start()
		sleep(time.Minute)
		f.wantDials()
	})
}

func TestLostHomeIsRedialedFirst(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("c")
		f.connect("d")
		f.start()
		f.dials.take()
		f.home("d").hangUp()
		f.wantDials("d")
		f.loseHomes()
		f.wantHomes("c", "d")
	})
}

func TestNextMemberIsDialedAfterOneSecondWithoutAnAnswer(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(errSilent, "b")
		f.home("b").hangUp()
		sleep(time.Second - 1)
		f.wantDials("b")
		f.wantHomeList("a", "b")
		sleep(1)
		f.wantDials("c")
		f.wantHomeList("a", "c")
	})
}

func TestLostHomeLeavesTheListOnceNoMemberIsBeingDialed(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(io.EOF, "b", "c", "d")
		f.home("b").hangUp()
		f.wantDials("b", "c", "d")
		f.wantHomeList("a")
		sleep(750*time.Millisecond - 1)
		f.wantDials()
		sleep(250*time.Millisecond + 1)
		f.wantDials("b", "c", "d")
	})
}

func TestOfflineLeafDialsOthersEveryThirdRound(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(errSilent, memberNames...)
		f.loseHomes()
		for _, round := range [][]string{{"a", "b"}, {"a", "b"}, {"c", "d"}, {"a", "b"}, {"a", "b"}, {"c", "d"}} {
			f.wantDials(round...)
			sleep(time.Second)
		}
		f.wantHomeList("a", "b")
	})
}

func TestOfflineLeafRotatesThroughTheOtherMembers(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(errSilent, memberNames...)
		f.loseHomes()
		sleep(8 * time.Second)
		f.want("dials", f.dials.take(), "[a a b a a c a a d]")
	}, observer)
}

func TestAttemptsThatFailImmediatelyAreRateLimited(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustJoin("a")
		f.loseHomes()
		f.dials.take()
		for range attemptRate.Burst {
			f.Limiter.Allow("home attempt", attemptRate)
		}
		f.fail(errRefused, memberNames...)
		f.start()
		f.wantDials()
		sleep(250 * time.Millisecond)
		f.wantDials("a")
	})
}

func TestLateHomeIsReplacedButLeftToTimeOut(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.fail(errRefused, "b")
		f.home("b").isFrozen.Store(true)
		sleep(2500 * time.Millisecond)
		f.wantHomes("a", "b", "c")
		f.want("needs attention", f.leaf.needsHomes(), true)
		f.want("pause", f.leaf.untilNextAttempt(), heartbeat)
		sleep(2500 * time.Millisecond)
		f.wantHomes("a", "c")
		f.want("calls", f.calls.take(), "[CloseRelayedBy b]")
	})
}

func TestHomeThatLeftIsReplaced(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.locked(func() {
			f.Roster.NoteGoodbyeLocked(f.members["b"].Key)
			f.Roster.StoreLocked(f.members["b"].With(roster.Left))
		})
		f.wantHomes("a", "c")
	})
}

func TestSurplusHomeIsClosedUnlessItMayBeUnknownToTheOthers(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.isSlow = true
		f.connect("c")
		f.leaf.wake()
		sleep(0)
		f.wantHomes("a", "b")

		f.store(f.members["d"].With(roster.Failed))
		f.connect("d")
		f.leaf.wake()
		sleep(0)
		f.wantHomes("a", "b", "d")
	})
}

func TestNewPolicyIsAppliedToTheCandidates(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustJoin("a")
		for _, name := range memberNames[1:] {
			f.Reject(name, io.EOF)
		}
		f.start()
		sleep(time.Second)
		f.wantHomes("a")
		f.Reject("c", nil)
		f.leaf.NoteTrustChange()
		sleep(0)
		f.wantHomes("a", "c")
	})
}

func TestMemberThatJoinsLaterBecomesAHome(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		f.connect("a")
		f.sendList(f.home("a"), "a")
		f.start()
		f.wantHomes("a")
		f.sendList(f.home("a"), "c")
		sleep(0)
		f.wantHomes("a", "c")
	})
}

func TestPauseLastsUntilTheEarliestPendingEvent(t *testing.T) {
	run(t, func(f *fixture) {
		f.leaf.redialAt = time.Now()
		f.leaf.tried["a"] = &dialState{next: time.Now()}
		f.want("nothing pending", f.leaf.untilNextAttempt(), 10*time.Second)
		f.leaf.redialAt = time.Now().Add(7 * time.Second)
		f.want("redial", f.leaf.untilNextAttempt(), 7*time.Second)
		f.leaf.tried["b"] = &dialState{next: time.Now().Add(3 * time.Second)}
		f.want("backoff", f.leaf.untilNextAttempt(), 3*time.Second)
	})
}

// silentTrust never announces its changes.
type silentTrust struct{ roster.Trust }

func (silentTrust) TrustChanged() <-chan struct{} { return nil }

func TestCandidatesAreCachedForOneReloadInterval(t *testing.T) {
	run(t, func(f *fixture) {
		f.Roster.Trust = silentTrust{f.Node}
		f.mustJoin("a")
		for _, name := range memberNames[1:] {
			f.Reject(name, io.EOF)
		}
		f.start()
		f.Reject("c", nil)
		sleep(part.ReloadInterval + 1)
		f.wantHomes("a")
		f.leaf.wake()
		sleep(0)
		f.wantHomes("a", "c")
	})
}
