package replica

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func (l *lab) slowDown(delay time.Duration, names ...string) {
	for _, name := range names {
		l.servers[name].syncDelay.Store(int64(delay))
	}
}

// keepStoring tries to store jobs for a period, and returns the number of failures.
func (l *lab) keepStoring(period, timeout time.Duration) (failed int) {
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if l.tryPut(timeout, nil) != nil {
			failed++
		}
	}
	return failed
}

func TestSlowLeaderHandsOver(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{700 * time.Millisecond, 3 * time.Second, 9 * time.Second, time.Minute} {
		t.Run(delay.String(), func(t *testing.T) {
			withJobs(t, func(t *testing.T, l *lab) {
				slow, followers := l.awaitHealthy()
				l.slowDown(delay, slow)
				l.keepStoring(25*time.Second, time.Second)
				after := l.servers[followers[0]].Status()
				if after.Leader == slow || after.Leader == "" || after.Server(slow).Problem == "" && delay < 9*time.Second {
					t.Fatalf("%s is slow: got %+v, want another leader and a reported problem", slow, after)
				}
				if failed := l.keepStoring(5*time.Second, 100*time.Millisecond); failed > 0 {
					t.Errorf("%d stores failed after the handover", failed)
				}
				if delay < 9*time.Second { // a slower leader loses an election first
					l.servers[slow].log.wantCount(t, "handing over the leadership", 1)
				}
				l.wantAllJobs()
			})
		})
	}
}

func TestIdleServerKeepsMeasuringItsDisk(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		slow, _ := l.awaitHealthy()
		l.slowDown(2*time.Second, slow)
		time.Sleep(time.Minute)
		leader, _ := l.awaitHealthy()
		if got := l.servers[leader].Status().Server(slow); leader == slow || !strings.Contains(got.Problem, "a sync takes 2s") {
			t.Fatalf("got leader %s and status %+v for the slow server, want another leader and a slow-sync problem", leader, got)
		}

		l.stop(leader)
		l.start(leader)
		if next, _ := l.awaitHealthy(); next == slow {
			t.Error("a graceful shutdown has handed over to the slow server")
		}

		l.slowDown(0, slow)
		time.Sleep(20 * time.Second)
		if p := l.servers[slow].report().Problem; p != (problem{}) {
			t.Errorf("got the problem %v after the disk recovered, want none", p)
		}
	})
}

func TestLeaderStaysWithoutAFastMajority(t *testing.T) {
	t.Parallel()
	for name, slow := range map[string]int{"all slow": 3, "two slow": 2} {
		t.Run(name, func(t *testing.T) {
			withJobs(t, func(t *testing.T, l *lab) {
				leader, followers := l.awaitHealthy()
				term := l.servers[leader].Status().Term
				l.slowDown(700*time.Millisecond, append([]string{leader}, followers...)[:slow]...)
				failed := l.keepStoring(3*slowDiskTimeout, 15*time.Second)
				if now := l.servers[leader].Status(); failed > 0 || now.Leader != leader || now.Term != term {
					t.Errorf("got %d failed stores, want 0 and %s still leading in term %d; status %+v", failed, leader, term, now)
				}
			})
		})
	}
}

func TestBriefStallCausesNoHandover(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		leader, _ := l.awaitHealthy()
		l.slowDown(2*time.Second, leader)
		l.put(1)
		l.slowDown(0, leader)
		l.keepStoring(20*time.Second, time.Second)
		if now, _ := l.awaitHealthy(); now != leader {
			t.Errorf("got leader %s, want %s", now, leader)
		}
	})
}

func TestBottleneck(t *testing.T) {
	const ms, unknown = time.Millisecond, 0
	for _, c := range []struct {
		a, b, c time.Duration
		want    bool
	}{
		{3000 * ms, ms, 400 * ms, true},
		{3000 * ms, unknown, unknown, true},
		{500 * ms, ms, ms, false},
		{3000 * ms, 500 * ms, 500 * ms, true},
		{600 * ms, 300 * ms, 300 * ms, true},
		{600 * ms, 301 * ms, 300 * ms, false},
		{510 * ms, 490 * ms, 490 * ms, false},
		{3000 * ms, 600 * ms, ms, false},
	} {
		v := &view{reports: map[string]*report{}}
		for name, syncTime := range map[string]time.Duration{"a": c.a, "b": c.b, "c": c.c} {
			v.reports[name] = &report{Voter: raft.ServerID(name), Leader: "a", Applied: 1, SyncTime: syncTime}
		}
		v.self = v.reports["a"]
		v.self.Members = []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}}
		if got := v.isBottleneck(500 * ms); got != c.want {
			t.Errorf("with the sync times %v, %v and %v: got %v, want %v", c.a, c.b, c.c, got, c.want)
		}
	}
}

func TestSlowDiskIsReportedAtFourFifthsOfTheElectionTimeout(t *testing.T) {
	limit := (&Config{Timeout: time.Second}).maxSyncTime()
	const want = "its disk is slow: a sync takes 1.23s, and should take less than 800ms"
	if got := slowDiskProblem(1234*time.Millisecond, limit).Text; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
