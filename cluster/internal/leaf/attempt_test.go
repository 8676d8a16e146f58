package leaf

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// When an outage is over, several pending dials of one member connect together. If more than one sent its hello, the leaf
// and the home could each close the connection that the other keeps.
func TestConcurrentDialsOfAHomeSendOneHello(t *testing.T) {
	run(t, func(f *fixture) {
		dials := &dialState{member: f.members["a"]}
		first, second := &homeAttempt{state: dials}, &homeAttempt{state: dials}
		f.want("the first dial continues", f.leaf.beginHandshake(first), true)
		f.want("the second dial continues", f.leaf.beginHandshake(second), false)
		f.leaf.endAttempt(second, context.Canceled)
		f.want("in progress", dials.inProgress(), true)
		f.leaf.endAttempt(first, io.EOF)
		f.want("in progress after a failed hello", dials.inProgress(), false)
		f.want("the next dial continues", f.leaf.beginHandshake(&homeAttempt{state: dials}), true)
	})
}

// wantDelay allows for the jitter of a backoff, which shortens it by up to a quarter.
func (f *fixture) wantDelay(state *dialState, want time.Duration) {
	f.Helper()
	if got := max(0, time.Until(state.next)); got < want*3/4 || got > want {
		f.Errorf("the next attempt is in %v, want %v", got, want)
	}
}

func TestResultOfAnAttemptDeterminesTheNextDelay(t *testing.T) {
	for name, test := range map[string]struct {
		err               error
		attempt           homeAttempt
		isOnline, isQuiet bool
		delay             time.Duration
	}{
		"accepted":                     {delay: time.Second},
		"abandoned":                    {err: context.Canceled, delay: time.Second},
		"rejected":                     {err: io.EOF, attempt: homeAttempt{connected: true}, delay: 16 * time.Second},
		"refused":                      {err: errRefused, delay: 16 * time.Second},
		"refused spare":                {err: errRefused, attempt: homeAttempt{isSpare: true}, isOnline: true, delay: 10 * time.Minute},
		"refused spare, now offline":   {err: errRefused, attempt: homeAttempt{isSpare: true}, delay: 16 * time.Second},
		"refused, now online":          {err: errRefused, isOnline: true, delay: 16 * time.Second},
		"unanswered":                   {err: mlnet.ErrNoAnswer, isQuiet: true},
		"unanswered at a former home":  {err: mlnet.ErrNoAnswer, attempt: homeAttempt{isFormer: true}},
		"unanswered, now online":       {err: mlnet.ErrNoAnswer, isOnline: true},
		"unanswered spare":             {err: mlnet.ErrNoAnswer, attempt: homeAttempt{isSpare: true}, isOnline: true, delay: 10 * time.Minute},
		"no route is not a long delay": {err: errNoRoute},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				if test.isOnline {
					f.connect("a")
				}
				test.attempt.state = &dialState{member: f.members["b"], failures: 20}
				f.leaf.endAttempt(&test.attempt, test.err)
				f.wantDelay(test.attempt.state, test.delay)
				f.want("the network seems down", f.leaf.outage.network == networkDown, test.isQuiet)
			})
		})
	}
}

func TestBackoffDoublesAndKeepsTheLastError(t *testing.T) {
	run(t, func(f *fixture) {
		state := &dialState{member: f.members["a"]}
		for _, delay := range []time.Duration{1, 2, 4} {
			f.leaf.endAttempt(&homeAttempt{state: state}, errRefused)
			f.wantDelay(state, delay*time.Second)
		}
		f.leaf.endAttempt(&homeAttempt{state: state}, context.Canceled)
		f.want("error", state.err, errRefused)
	})
}

func TestPowerSavingLeafRetriesBeforeItSleeps(t *testing.T) {
	check := func(eagerFor, want time.Duration, isOnline bool, setups ...setup) {
		run(t, func(f *fixture) {
			if isOnline {
				f.connect("a")
			}
			f.locked(func() { f.leaf.admitted, f.leaf.eagerUntil = true, time.Now().Add(eagerFor) })
			state := &dialState{member: f.members["a"], failures: 20}
			f.leaf.endAttempt(&homeAttempt{state: state}, errRefused)
			f.wantDelay(state, want)
		}, setups...)
	}
	check(5*time.Second, 4*time.Second, false, savingPower)
	check(time.Second, maxAttemptGap, false, savingPower)
	check(5*time.Second, maxAttemptGap, true, savingPower)
	check(5*time.Second, maxAttemptGap, false)
}

func TestBackoffEndsWhenAMemberRestartsMovesOrRecovers(t *testing.T) {
	run(t, func(f *fixture) {
		a := f.members["a"]
		restarted, moved, failed := a.Metadata, a.Metadata, a.With(roster.Failed)
		restarted.Instance += 256 // keeps the address
		moved.At = netip.MustParseAddr("10.0.1.1")
		for name, test := range map[string]struct {
			before, after *roster.Record
			want          string
		}{
			"unchanged":    {a, a, "3 true"},
			"failed":       {a, failed, "3 true"},
			"still failed": {failed, failed, "3 true"},
			"recovered":    {failed, a, "0 false"},
			"restarted":    {a, parttest.Signed(restarted, 2), "0 false"},
			"moved":        {a, parttest.Signed(moved, 2), "0 false"},
		} {
			f.leaf.tried["a"] = &dialState{member: test.before, failures: 3, next: time.Now().Add(time.Hour)}
			state := f.leaf.dialStateOfLocked(test.after)
			f.want(name, fmt.Sprint(state.failures, state.next.After(time.Now())), test.want)
		}
	})
}

func TestDialOfAnExistingHomeCountsAsAccepted(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		state := &dialState{member: f.members["a"]}
		f.leaf.tryHome(f.Ctx, state.member, state, true)
		f.want("error", state.err, nil)

		f.fail(homeconn.ErrAlreadyHome, "b") // b's address now belongs to another home
		state = &dialState{member: f.members["b"]}
		f.leaf.tryHome(f.Ctx, state.member, state, true)
		f.want("error", state.err, homeconn.ErrAlreadyHome)
	})
}

func TestFormerHomesHavePriorityForTwoSecondsAfterAnOutage(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		f.home("a").hangUp()
		try := func(name string) {
			f.leaf.tryHome(f.Ctx, f.members[name], &dialState{member: f.members[name]}, false)
			sleep(0)
		}
		f.fail(errSilent, "c")
		try("c")
		try("b")
		try("a")
		f.wantHomes("a")
		f.locked(f.leaf.outage.noteSilence) // a straggler of the same outage
		sleep(2*time.Second - 1)
		try("b")
		f.wantHomes("a")
		sleep(1)
		try("b")
		f.wantHomes("a", "b")
		f.leaf.needsHomes()
		f.want("network", f.leaf.outage.network, networkUp)
	})
}
