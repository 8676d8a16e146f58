package replica

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/parleytest"
)

func (l *lab) awaitReady(names ...string) {
	l.t.Helper()
	for _, name := range names {
		l.eventually(name+" is ready", func() bool { return l.servers[name].CheckReady() == nil })
	}
}

func TestReadinessWaitsOnlyWhileALeaderCanBeExpected(t *testing.T) {
	const joining, stopped, catchingUp, ready = "still joining", "has stopped", "not caught up", ""
	noLeader, noMajority := []string{"no leader"}, []string{"no leader", "b is down", "c is down"}
	synctest.Test(t, func(t *testing.T) {
		withData := localState{store: storeWithSnapshot(t, t.TempDir(), "a")}
		for _, c := range []struct {
			local       localState
			isStopped   bool
			uptime      time.Duration
			hasCaughtUp bool
			deviations  []string
			want        string
		}{
			{local: withData, uptime: 5*time.Second - 1, deviations: noMajority, want: catchingUp},
			{local: withData, uptime: 5 * time.Second, deviations: noMajority, want: ready},
			{local: withData, uptime: time.Hour, deviations: []string{"no leader", "c is down"}, want: catchingUp},
			{local: withData, uptime: time.Hour, hasCaughtUp: true, deviations: noLeader, want: ready},
			{local: withData, uptime: time.Hour, hasCaughtUp: true, deviations: []string{"b serves"}, want: ready},
			{uptime: time.Hour, deviations: noLeader, want: joining},
			{uptime: time.Hour, deviations: []string{"no leader", "c is down"}, want: ready},
			{uptime: time.Hour, hasCaughtUp: true, deviations: noLeader, want: ready},
			{uptime: time.Hour, hasCaughtUp: true, deviations: []string{"b serves"}, want: joining},
			{isStopped: true, deviations: noMajority, want: stopped},
			{local: localState{isRetired: true}, want: ready},
		} {
			s := serverSeeing(viewWith(c.deviations...))
			s.local, s.problem.IsStopped, s.started = c.local, c.isStopped, time.Now().Add(-c.uptime)
			s.hasCaughtUp.Store(c.hasCaughtUp)
			if err := s.CheckReady(); (err == nil) != (c.want == ready) || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%+v: got %v, want %q", c, err, c.want)
			}
		}
	})
}

func TestRestartedServerIsReadyOnceItHasCaughtUp(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		leader, followers := l.awaitHealthy()
		l.stop(followers[0])
		for range 10 {
			l.must(l.tryPut(time.Second, make([]byte, largeJob)))
		}
		l.SetLink(leader, followers[0], parleytest.Link{Rate: 1e6})
		l.start(followers[0])
		l.awaitReady(followers[0])
		l.stop(followers[1])
		l.must(l.tryPut(500*time.Millisecond, nil))

		l.stop(leader)
		time.Sleep(5 * time.Second)
		if err := l.servers[followers[0]].CheckReady(); err != nil {
			t.Errorf("after the loss of the majority: got %v, want ready", err)
		}
	})
}

func TestServerThatCannotVoteIsNotReady(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		_, followers := l.awaitHealthy()
		l.awaitReady(followers[0])
		l.servers[followers[0]].isFull.Store(true)
		l.put(1)
		l.wantProblem(followers[0], "disk is full")
		if l.servers[followers[0]].CheckReady() == nil {
			t.Error("a stopped server is ready")
		}
	})
}

// A supervisor may start each server only when the previous one is ready, as Kubernetes does by default.
func TestColdStartDoesNotDeadlockOnReadiness(t *testing.T) {
	inLab(t, func(_ *testing.T, l *lab) {
		startInTurn := func(names ...string) {
			for _, name := range names {
				l.start(name)
				l.awaitReady(name)
			}
			l.put(1)
			l.kill(names...)
		}
		startInTurn("a", "b", "c") // creates the outbox
		startInTurn("c", "b", "a")
		l.recover("b")
		l.wipe("a")
		l.wipe("c")
		startInTurn("b", "a", "c")

		l.start("a", "b", "c")
		l.awaitReady("a", "b", "c")
		l.must(l.tryPut(time.Second, nil))
	})
}
