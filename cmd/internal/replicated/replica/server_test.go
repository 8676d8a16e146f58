package replica

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestGracefulRestartsNeedNoElectionTimeout(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		for range 5 {
			leader, _ := l.awaitHealthy()
			started := time.Now()
			l.servers[leader].Close()
			l.put(1)
			if pause := time.Since(started); pause >= l.servers[leader].cfg.Timeout {
				t.Errorf("the failover took %v, want less than the election timeout", pause)
			}
			l.servers[leader].log.wantCount(t, "disk is slow", 0)
			l.stop(leader)
			l.start(leader)
		}
		l.wantAllJobs()
	})
}

func TestFirstJobSurvivesTheLossOfTheCreator(t *testing.T) {
	inLab(t, func(_ *testing.T, l *lab) {
		l.start("a", "b", "c")
		l.put(1)
		l.kill("a")
		l.wantAllJobs()
	})
}

func TestFollowerIsUsableRightAfterALongAbsence(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		leader, followers := l.awaitHealthy()
		l.stop(followers[0])
		time.Sleep(time.Minute + 3*time.Second)
		if status := l.servers[leader].Status(); status.FailureTolerance != 0 || status.Leader != leader {
			t.Errorf("without a follower: got %+v, want the same leader and a failure tolerance of 0", status)
		}
		l.start(followers[0])
		time.Sleep(time.Second)
		l.kill(followers[1])
		l.must(l.tryPut(100*time.Millisecond, nil))
	})
}

// A follower that is cut off keeps raising its term, so its return causes an election. That election must not take
// longer because the absence was long.
func TestReturnOfACutOffFollowerPausesBriefly(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		_, followers := l.awaitHealthy()
		l.Cut(followers[0])
		time.Sleep(time.Minute)
		l.put(1)
		l.Heal()
		for range 100 {
			l.must(l.tryPut(10*time.Second, nil))
			time.Sleep(100 * time.Millisecond)
		}
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestVotesOfALoneServerDoNotFillItsDisk(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		l.kill("b", "c")
		time.Sleep(maxFailedElections * 3 * l.servers["a"].cfg.Timeout)
		before := l.servers["a"].report().Records
		time.Sleep(time.Minute)
		if added := l.servers["a"].report().Records - before; added != 0 {
			t.Errorf("the server has added %d records to its log, want it to wait for a peer", added)
		}
		l.start("b")
		l.wantAllJobs()
	})
}

// Only two servers have the latest jobs. One of them loses the jobs while the other is down, and must not form a
// majority with the third server.
func TestServerThatLostJobsCannotVote(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(l *lab, server string, oldLog []byte){
		"wiped":            func(l *lab, s string, _ []byte) { l.wipe(s) },
		"damaged log":      func(l *lab, s string, _ []byte) { l.edit(s, "log", flipBit) },
		"damaged snapshot": func(l *lab, s string, _ []byte) { l.edit(s, "snapshot", flipBit) },
		"truncated":        func(l *lab, s string, _ []byte) { l.must(os.Truncate(l.path(s, replicaDir, "log"), 3000)) },
		"rolled back":      func(l *lab, s string, old []byte) { l.edit(s, "log", func([]byte) []byte { return old }) },
	} {
		t.Run(name, func(t *testing.T) {
			withJobs(t, func(_ *testing.T, l *lab) {
				leader, followers := l.awaitHealthy()
				victim, behind := followers[0], followers[1]
				oldLog, err := os.ReadFile(l.path(victim, replicaDir, "log"))
				l.must(err)
				l.servers[behind].isFull.Store(true)
				l.put(20)
				time.Sleep(time.Second)
				l.kill(leader, victim)
				l.servers[behind].isFull.Store(false)
				lose(l, victim, oldLog)
				l.start(victim)
				l.wantUnavailable("missing: " + leader)

				l.start(leader)
				l.awaitHealthy()
				l.wantAllJobs()
			})
		})
	}
}

func TestLeaderWithAFailingDiskIsReplaced(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		leader, _ := l.awaitHealthy()
		l.servers[leader].isFull.Store(true)
		l.put(1)
		l.wantProblem(leader, "disk is full")
		l.servers[leader].isFull.Store(false)

		leader, _ = l.awaitHealthy()
		l.servers[leader].isStalled.Store(true)
		l.put(1)
		l.wantProblem(leader, "took more than")
		l.servers[leader].isStalled.Store(false)

		leader, _ = l.awaitHealthy()
		l.wipe(leader)
		l.eventually("the files are rebuilt", func() bool { return raftstore.HasSnapshot(l.path(leader, replicaDir)) })
		l.awaitHealthy()
		l.wantAllJobs()
	})
}

func TestDamagedSnapshotIsRewrittenInsteadOfSent(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		leader, followers := l.awaitHealthy()
		l.edit(leader, "snapshot", flipBit)
		l.kill(followers[0])
		l.wipe(followers[0])
		l.start(followers[0])
		l.awaitHealthy()
		_, err := raftstore.Read(l.path(leader, replicaDir))
		l.must(err)
		l.kill(leader)
		l.wantAllJobs()
	})
}

func TestLargeJobsKeepTheLogBoundedAndCrossASlowLink(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		leader, followers := l.awaitHealthy()
		l.SetLink(leader, followers[0], parleytest.Link{Rate: 8e6, RoundTrip: 40 * time.Millisecond})
		for range 20 {
			l.must(l.tryPut(time.Second, make([]byte, 512<<10)))
		}
		l.eventually("the lag is reported", func() bool { return l.servers[leader].view().lag[followers[0]] > 0 })
		l.awaitHealthy()
		for name, s := range l.servers {
			if status := s.Status(); status.LogBytes > 6<<20 || status.SnapshotBytes < 9<<20 {
				t.Errorf("%s: got %+v, want a log of at most 6 MiB and a snapshot of at least 9 MiB", name, status)
			}
		}
	})
}

func TestFrozenLeaderServesNoStaleRead(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		leader, _ := l.awaitHealthy()
		old := l.servers[leader]
		_, err := l.job(old.client, l.stored[0], time.Second)
		l.must(err)
		old.isStalled.Store(true) // Raft's main loop blocks, so the server does not notice the partition
		_ = l.tryPut(50*time.Millisecond, nil)
		l.Cut(leader)
		l.put(1)
		if !old.report().IsServing {
			t.Fatal("the old leader has already stepped down")
		}
		_, err = l.job(old.client, l.stored[len(l.stored)-1], time.Second)
		if fault, ok := errors.AsType[*api.Fault](err); !ok || fault.Code != api.CodeUnavailable {
			t.Errorf("got %v, want CodeUnavailable", err)
		}
	})
}

func TestTTLCountsAnOutageOfAllServers(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		ids := map[string]string{}
		for state, ttl := range map[string]time.Duration{api.StateFailed: time.Minute, api.StateWaiting: 2 * time.Minute} {
			id, err := l.web.Put(t.Context(), sharedoutbox.Message{To: "@g", TTL: ttl}, nil, wiring.PutOptions{})
			l.must(err)
			ids[state] = id
		}
		l.kill("a", "b", "c")
		time.Sleep(80 * time.Second)
		l.start("a", "b", "c")
		l.awaitHealthy()
		for state, id := range ids {
			if job, err := l.job(l.web, id, 5*time.Second); job.State != state {
				t.Errorf("got %+v, %v; want %s", job, err, state)
			}
		}
	})
}

func TestOnlyServersReachRaft(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		self := l.servers["a"].report()
		if _, err := l.Node("web").Dial(t.Context(), "a", listenerOf(self.Voter)); !errors.Is(err, netconn.ErrNoListener) {
			t.Errorf("dial: got %v, want ErrNoListener", err)
		}
		outsider := &Server{cfg: Config{Mail: l.Node("web").Mail, Timeout: time.Second}}
		r, err := outsider.poll(t.Context(), "a", pollRequest{Lineage: raftstore.Lineage{ID: "guess", Generation: 1 << 62}})
		l.must(err)
		time.Sleep(5 * time.Second)
		if r.Lineage.ID != "" || l.servers["a"].report().Voter != self.Voter {
			t.Errorf("another node has learned the outbox's ID or fenced a server: %+v", r)
		}
	})
}

func TestSlowDisksElectALeader(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		leader, _ := l.awaitHealthy()
		for _, s := range l.servers {
			s.syncDelay.Store(int64(400 * time.Millisecond))
		}
		l.kill(leader)
		l.must(l.tryPut(2*time.Minute, nil))
	})
}

func TestInterruptedSnapshotDoesNotBlockTheElection(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		leader, followers := l.awaitHealthy()
		l.kill(followers[0])
		for range 20 {
			l.must(l.tryPut(time.Minute, make([]byte, 512<<10)))
		}
		time.Sleep(3 * time.Second)
		l.SetLink(leader, followers[0], parleytest.Link{Rate: 20e6})
		l.start(followers[0])
		l.eventually("the transfer has started", func() bool {
			found, _ := filepath.Glob(l.path(followers[0], replicaDir, "snapshot*.tmp"))
			return len(found) > 0
		})
		l.Cut(leader)
		l.must(l.tryPut(12*time.Second, nil))
	})
}

func TestUndetectedRestoreLosesNoLaterJob(t *testing.T) {
	withJobs(t, func(_ *testing.T, l *lab) {
		first, followers := l.awaitHealthy()
		restored, behind := followers[0], followers[1]
		l.kill(behind)
		oldLog, err := os.ReadFile(l.path(restored, replicaDir, "log"))
		l.must(err)
		l.put(10)
		l.kill(restored)
		l.edit(restored, "log", func([]byte) []byte { return oldLog })
		l.Cut(first)
		l.start(restored, behind)
		l.stored = nil
		l.put(20)
		l.Heal()
		l.eventually("the first leader leads again", func() bool {
			time.Sleep(15 * time.Second)
			leader, _ := l.awaitHealthy()
			if leader != first {
				l.stop(leader)
				l.start(leader)
			}
			return leader == first
		})
		l.wantAllJobs()
	})
}
