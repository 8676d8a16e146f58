package replica

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/protocol"
)

func (l *lab) addHostFile(server string) {
	l.must(os.MkdirAll(l.path(server), 0o700))
	l.must(os.WriteFile(l.path(server, hostFile), nil, 0o600))
}

func TestOnlyOneSingleHostCanBecomeTheReplicatedOutbox(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.addHostFile("b")
		l.addHostFile("c")
		l.start("a", "b", "c")
		l.wantProblem("b", "different outbox than c")
		l.wantProblem("c", "different outbox than b")
		l.servers["a"].log.wantCount(t, "has a problem", 0)

		l.stop("b")
		l.wipe("b")
		l.start("b")
		l.awaitHealthy()
		l.servers["c"].log.wantCount(t, "imported=true", 1)
		if HasHostFile(l.path("c")) {
			t.Error("the imported file is still in use, want it discarded")
		}

		l.stop("c")
		l.addHostFile("c")
		l.start("c")
		l.wantProblem("c", "has both a replica and the outbox.db")
	})
}

func TestBlockedCreationAsksTheOtherMembersEveryTwoSeconds(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		var polls atomic.Int64
		l.must(friend.Of(l.Node("web").Mail).Reserve(protocol.TopicReplica, func(context.Context, string, []byte) ([]byte, error) {
			polls.Add(1)
			return []byte(`{"servers":["web"]}`), nil
		}))
		l.start("a", "b", "c")
		l.wantProblem("a", "web is a server")
		time.Sleep(5 * time.Second)
		if got := polls.Load(); got != 3 {
			t.Errorf("got %d polls within 5 s, want 3", got)
		}
	})
}

func TestCreationLogsNoProblems(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.Start(parley.Config{Name: "gone", Logger: silent})
		l.Kill("gone") // a member that had failed before the search does not delay it
		l.addHostFile("b")
		time.Sleep(30 * time.Second)
		l.start("a", "b", "c")
		l.must(l.tryPut(4*time.Second, nil))
		l.awaitHealthy()
		time.Sleep(time.Second)
		for _, s := range l.servers {
			s.log.wantCount(t, "level=WARN", 0)
			s.log.wantCount(t, "level=ERROR", 0)
			s.log.wantCount(t, fmt.Sprintf("voters=%q", fmt.Sprint(votersOf(s.report().Members))), 1)
		}
	})
}

func TestServerStartsRaftOnlyAfterAPeerCouldReportARollback(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("a", "b", "c")
		l.start("a")
		time.Sleep(5 * time.Second)
		if members := l.servers["a"].report().Members; members != nil {
			t.Errorf("got Raft running with %v, want it to wait for a peer", members)
		}

		l.startFakeServer("b", report{Servers: replication.Servers(l.list), IsRecovering: true})
		time.Sleep(5 * time.Second)
		if members := l.servers["a"].report().Members; members != nil {
			t.Errorf("got Raft running with %v, want it to wait for the recovery", members)
		}
	})
}

func TestServerAbandonsItsFilesOnlyForAReason(t *testing.T) {
	const stays, leaves = false, true
	s := &Server{name: "a", limitedLog: ratelog.NewLimited(silent, 1, time.Minute)}
	mustLeave := func(v *view) bool {
		s.cfg.Servers = v.self.Servers
		return s.checkStanding(v, nil, 0) != nil
	}
	checkDecisions(t, mustLeave,
		when(stays),
		when(stays, "a is empty"),
		when(stays, "no leader", "b is empty", "c is empty"),
		when(leaves, "no leader", "a is empty", "b is empty", "c is empty"),
		when(leaves, "b is recovered"),
		when(stays, "b is recovered", "b has another outbox"),
	)
	if want := separateOutboxes("b"); s.problem != want {
		t.Errorf("got the problem %q, want %q", s.problem.Text, want.Text)
	}
}

func TestFilesOfAnotherNodeAreNotUsed(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		storeWithSnapshot(t, l.path("a", replicaDir), "b").Close()
		l.start("a")
		l.wantProblem("a", "copied from the node b")
	})
}

func TestUnlistedNodeWithoutFilesRetires(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.start("d")
		l.eventually("d has retired", func() bool { return l.servers["d"].Status() == nil })
		if _, reason, _ := l.servers["d"].Redirect(); reason != "d is no longer one of its servers" {
			t.Errorf("got the reason %q, want that d is no longer a server", reason)
		}
	})
}
