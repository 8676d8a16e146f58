package replica

import (
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/parleytest"
)

// abandonRecovery requests a recovery on c, after which a and b return and store more jobs.
func (l *lab) abandonRecovery() {
	l.kill("a", "b", "c")
	l.recover("c")
	l.start("a", "b")
	l.put(5)
}

func TestRestoreDrillLeavesTheOutboxAlone(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.put(5)
		l.recover("d")
		l.list = "d,e,f"
		l.start("d", "e", "f")
		l.wantProblem("d", "would lose jobs")
		time.Sleep(20 * time.Second)
		l.wantAllJobs()

		// After a power failure, the machines of the drill return first.
		l.kill("a", "b", "c", "d", "e", "f")
		l.start("d", "e", "f")
		time.Sleep(20 * time.Second)
		l.list = "a,b,c"
		l.start("a", "b", "c")
		time.Sleep(10 * time.Second)
		l.wantAllJobs()
	})
}

func TestAbandonedRecoveryLosesNothing(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.abandonRecovery()
		l.kill("a")
		time.Sleep(5 * time.Second)
		l.start("c")
		l.wantUnavailable("would lose jobs")

		l.stop("c")
		l.must(os.Remove(l.path("c", replicaDir, recoverFile)))
		l.start("c")
		l.wantAllJobs()
	})
}

func TestRecoveryWaitsForServersToOpenTheirFiles(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.abandonRecovery()
		l.kill("a", "b")
		l.start("a")
		l.servers["a"].isStalled.Store(true)
		l.start("c")
		time.Sleep(29 * time.Second)
		if p := l.servers["c"].report().Problem; p != (problem{}) {
			t.Errorf("got the problem %q within 30 s, want none yet", p.Text)
		}
		l.wantProblem("c", "waiting for a")
		l.servers["a"].isStalled.Store(false)
		l.start("b")
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestRecoveryYieldsToANewerSnapshot(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.recover("d")
		l.kill("b")
		l.wipe("b")
		l.must(l.tryPut(time.Minute, make([]byte, 512<<10))) // causes a compaction
		time.Sleep(time.Second)
		l.start("b")
		l.awaitHealthy()
		l.kill("a", "c")
		time.Sleep(5 * time.Second)
		if idle := l.servers["b"].report().Idle; idle != 0 {
			t.Fatalf("the log of b has a change from %v ago, so its snapshot is not tested", idle)
		}
		l.list = "d,e,f"
		l.start("d")
		l.wantProblem("d", "would lose jobs")
	})
}

func TestRecoveryYieldsToServersThatTheBackupLacks(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("f"), os.DirFS(l.path("a"))))
		l.list = "a,d,e"
		l.start("d", "e")
		for _, name := range []string{"a", "b", "c"} {
			l.stop(name)
			l.start(name)
		}
		l.awaitHealthy()
		l.kill("a", "b", "c")
		l.recover("f")
		l.list = "f,g,h"
		l.start("f", "g", "h")
		l.wantProblem("f", "neither its list nor its copy")

		l.kill("d", "e", "f")
		l.recover("f")
		l.start("f")
		l.awaitHealthy()
	})
}

func TestRecoveryRequiresAListedServer(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.kill("a", "b", "c")
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.recover("d")
		l.start("d", "a")
		l.wantProblem("d", "does not list it")

		l.kill("d", "a")
		l.list = "a,b,d"
		l.start("d", "a")
		l.wantAllJobs()
	})
}

func TestRefusedRecoveryCanBeForced(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		lostJob := l.requestRollback()
		l.start("a", "b")
		l.wantAllJobs()
		l.start("c")
		l.awaitHealthy()
		if newDirectory(l.path("c")).has(discardedDir, recoverFile) {
			t.Error("the discarded files still request a recovery")
		}

		l.kill("a", "b", "c")
		for _, name := range []string{"a", "b", "c"} {
			l.must(os.Rename(l.path(name), l.path(name+".old")))
		}
		l.must(os.CopyFS(l.path("c", replicaDir), os.DirFS(l.path("c.old", discardedDir))))
		l.recover("c")
		l.start("a", "b")
		l.wantUnavailable("missing: c")
		l.start("c")
		l.wantRollback(lostJob)
	})
}

func TestRecoveryUnderNewNamesWaitsForOpeningServers(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.recover("d")
		l.put(5)
		l.kill("a", "b", "c")
		l.start("a")
		l.servers["a"].isStalled.Store(true)
		l.list = "d,e,f"
		l.start("d", "e", "f")
		time.Sleep(5 * time.Second)
		l.servers["a"].isStalled.Store(false)
		l.wantProblem("d", "would lose jobs")
	})
}

func TestRefusedDrillDoesNotBlockARealRecovery(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		l.must(os.CopyFS(l.path("d"), os.DirFS(l.path("b"))))
		l.recover("d")
		l.list = "d,e,f"
		l.start("d", "e", "f")
		l.wantProblem("d", "would lose jobs")

		l.kill("a", "b", "c")
		l.wipe("a")
		l.recover("c")
		l.list = "a,b,c"
		l.start("c", "a")
		l.wantAllJobs()
	})
}

func TestRecoveryYieldsToALaterCopy(t *testing.T) {
	t.Parallel()
	for name, startSurvivor := range map[string]func(*lab){
		"intact": func(l *lab) { l.start("a") },
		"full disk": func(l *lab) {
			l.start("a")
			l.servers["a"].isFull.Store(true)
		},
		"restored": func(l *lab) {
			store, err := raftstore.Open(l.path("a", replicaDir), raftstore.Sync)
			l.must(err)
			store.MarkRestored()
			store.Close()
			l.start("a")
		},
		"slow to respond": func(l *lab) {
			l.start("a")
			l.SetLink("a", "c", parleytest.Link{RoundTrip: 2 * time.Second})
			time.AfterFunc(6*time.Second, func() { l.SetLink("a", "c", parleytest.Link{}) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			withJobs(t, func(_ *testing.T, l *lab) {
				l.stored = append(l.stored, l.requestRollback())
				l.wipe("b")
				startSurvivor(l)
				l.start("b", "c")
				l.wantProblem("c", "a has a later copy")

				l.stop("a")
				l.recover("a")
				l.start("a")
				l.awaitHealthy()
				l.wantAllJobs()
			})
		})
	}
}
