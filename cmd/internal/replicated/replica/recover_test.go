package replica

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/parleytest"
)

func (l *lab) recover(name string) *Copy {
	c, err := Recover(l.path(name), true)
	l.must(err)
	return c
}

func TestRecoveryFromTheSurvivor(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("a", "b")
		l.wipe("a")
		l.wipe("b")
		l.start("a", "b")
		l.wantUnavailable("a has no copy")
		if _, err := Recover(l.path("c"), true); !errors.Is(err, filelock.ErrLocked) {
			t.Errorf("recovering a running server: got %v, want ErrLocked", err)
		}
		l.stop("c")
		l.recover("c")
		l.start("c")
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestRecoveredServerDoesNotServeAlone(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("a", "b", "c")
		l.recover("c")
		l.start("c")
		l.wantUnavailable("missing: a, b")
		time.Sleep(20 * time.Second)
		l.servers["c"].log.wantCount(t, "has a problem", 0) // it waits for no particular server
		l.start("b")
		l.servers["b"].isFull.Store(true)
		l.wantUnavailable("b: its disk is full")
		l.servers["b"].isFull.Store(false)
		l.put(1)
		l.start("a")
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestRecoveryOnNewNodesFencesTheOldOnes(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.kill("a", "b", "c")
		l.recover("d")
		l.list = "d,e,f"
		l.start("d", "e", "f")
		l.awaitHealthy()
		current := l.clientOn(l.Start(parley.Config{Name: "web2", Logger: silent}))

		l.list = "a,b,c"
		l.start("a", "b", "c")
		l.wantUnavailable("second outbox")
		if !newDirectory(l.path("a")).has(discardedDir, "snapshot") {
			t.Error("the old files were not kept")
		}
		l.web = current
		l.wantAllJobs()
	})
}

func TestRecoveryYieldsToARunningMajority(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.stop("c")
		l.put(5)
		l.recover("c")
		l.start("c")
		time.Sleep(10 * time.Second)
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestRecoveredGenerationIsLaterEvenIfTheClockIsBehind(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		future := raftstore.Lineage{ID: "outbox", Generation: time.Now().Add(time.Hour).UnixNano()}
		earlierRun := &Server{name: "a", dir: newDirectory(l.path("a")), cfg: Config{sync: noSync}}
		l.must(earlierRun.create(future, &state{contents: memkv.New()}))
		if _, err := Recover(l.path("a"), false); err != nil || earlierRun.dir.has(replicaDir, recoverFile) {
			t.Errorf("without confirmation, got %v or a request for a recovery, want neither", err)
		}
		l.recover("a")
		l.start("a", "b", "c")
		l.put(1)
		if got := l.servers["a"].Generation(); got != future.Generation+1 {
			t.Errorf("got the generation %d, want %d", got, future.Generation+1)
		}
	})
}

func TestRecoveryReportsDamage(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("a")
		whole := l.recover("a")
		l.must(os.Truncate(l.path("a", replicaDir, "log"), 3000))
		if part := l.recover("a"); whole.Damage != "" || part.Damage == "" || part.Index >= whole.Index {
			t.Errorf("got %+v before the truncation and %+v after, want damage and a lower index only after", whole, part)
		}
		l.edit("a", "snapshot", flipBit)
		if _, err := Recover(l.path("a"), true); err == nil {
			t.Error("a damaged snapshot was accepted")
		}
	})
}

// requestRollback stores one more job, kills all servers, and recovers c from a backup that lacks the job.
func (l *lab) requestRollback() (lostJob string) {
	l.must(os.CopyFS(l.path("backup"), os.DirFS(l.path("c"))))
	l.put(1)
	last := len(l.stored) - 1
	lostJob, l.stored = l.stored[last], l.stored[:last]
	time.Sleep(10 * time.Millisecond)
	l.kill("a", "b", "c")
	l.wipe("c")
	l.must(os.Rename(l.path("backup"), l.path("c")))
	l.recover("c")
	return lostJob
}

func (l *lab) wantRollback(lostJob string) {
	l.t.Helper()
	l.wantAllJobs()
	_, err := l.job(l.web, lostJob, time.Minute)
	if fault, ok := errors.AsType[*api.Fault](err); !ok || fault.Code != api.CodeNoMessage {
		l.t.Errorf("reading a job that the backup lacks: got %v, want the code %s", err, api.CodeNoMessage)
	}
}

// An agent starts its server before it has joined the cluster, so its first polls fail.
func TestOldServersThatJoinLateWaitForARecovery(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		generation := l.servers["c"].Generation()
		l.kill("a", "b", "c")
		l.recover("c")
		time.Sleep(time.Minute)
		l.start("c")
		for _, name := range []string{"a", "b"} {
			l.SetLink(name, "c", parleytest.Link{RoundTrip: 400 * time.Millisecond})
			l.Cut(name)
		}
		l.start("a", "b")
		time.Sleep(5 * time.Second)
		l.Heal()
		l.awaitHealthy()
		l.wantAllJobs()
		if l.servers["a"].Generation() == generation {
			t.Error("the old servers have elected a leader instead")
		}
	})
}

// A server rarely polls the nodes that are no longer servers.
func TestFormerServersCauseFewFailedRequests(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("a", "b", "c")
		l.recover("c")
		l.list = "c,d,e"
		l.start("c", "d", "e")
		l.awaitHealthy()
		l.Start(parley.Config{Name: "a", Logger: silent}) // no longer a server
		time.Sleep(time.Minute)

		before := l.Node("c").Mail.Stats().Ping.NotDelivered
		time.Sleep(10 * time.Second)
		if failed := l.Node("c").Mail.Stats().Ping.NotDelivered - before; failed > 1 {
			t.Errorf("got %d failed requests in 10 s, want at most 1", failed)
		}

		l.Stop("a")
		l.list = "a,f,g" // it polls none of the new servers
		l.start("a")
		l.eventually("a is fenced", func() bool { return newDirectory(l.path("a")).has(discardedDir) })
	})
}
