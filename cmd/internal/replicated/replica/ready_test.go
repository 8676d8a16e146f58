package replica

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/parleytest"
)

func (l *lab) awaitReady(names ...string) {
	l.t.Helper()
	for _, name := range names {
		l.eventually(name+" is ready", func() bool { return l.servers[name].CheckReady() == nil })
	}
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
			t.Errorf("after the loss of the majority: %v", err)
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
