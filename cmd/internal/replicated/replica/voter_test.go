package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
)

func noSync(fsutil.File) error { return nil }

// storeWithSnapshot returns the files of the only voter of a new outbox. Its disk is "1", and its last index is 2.
func storeWithSnapshot(t *testing.T, dir, node string) *raftstore.Store {
	store, err := raftstore.Create(dir, raftstore.Identity{Lineage: testLineage, Node: node, Disk: "1"}, noSync)
	must(t, err)
	t.Cleanup(store.Close)
	members := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(node + "/1"), Address: raft.ServerAddress(node + "/1")}}}
	sink, err := store.Create(raft.SnapshotVersionMax, 2, 1, members, 2, nil)
	must(t, err)
	must(t, errors.Join((&state{contents: memkv.New()}).Persist(sink), sink.Close()))
	return store
}

// withVoter runs a test with a voter that has elected itself, without a Server.
func withVoter(t *testing.T, logLimit int64, test func(*testing.T, *voter)) {
	inLab(t, func(t *testing.T, l *lab) {
		cfg := &Config{Network: l.Node("web").Net, Logger: silent, Timeout: time.Second, logLimit: logLimit}
		cfg.freeSpace = func(string) (int64, bool) { return 100 * mib, true }
		v, err := startVoter(cfg, storeWithSnapshot(t, l.root, "web"), ratelog.NewLimited(silent, 1, time.Minute))
		l.must(err)
		defer v.close()
		l.eventually("the voter leads", func() bool { return v.leaderTerm() != 0 })
		test(t, v)
	})
}

// commitValue sets the only key, and reports whether the log is compacted within a second.
func commitValue(t *testing.T, v *voter, size int) (isCompacted bool) {
	var changes memkv.WriteSet
	changes.Put([]byte("key"), make([]byte, size))
	must(t, v.raft.Apply(encodeEntry(v.leaderTerm(), changes), 0).Error())
	time.Sleep(time.Second)
	synctest.Wait()
	return v.store.Stats().Uncompacted == 0
}

func TestLogGrowsFourTimesAsLongWhileAFollowerNeedsIt(t *testing.T) {
	const limit = 10 << 10
	withVoter(t, limit, func(t *testing.T, v *voter) {
		for step, c := range []struct {
			keepsLog bool
			size     int
			want     bool
		}{{false, limit - 1000, false}, {false, 1000, true}, {true, 4*limit - 1000, false}, {true, 1000, true}} {
			v.keepsLog.Store(c.keepsLog)
			if got := commitValue(t, v, c.size); got != c.want {
				t.Errorf("step %d: got a compaction %v, want %v", step, got, c.want)
			}
		}
	})
}

func TestLeaderKeepsItsLogWhileAMemberLags(t *testing.T) {
	withVoter(t, 0, func(t *testing.T, v *voter) {
		keepsLog := func(view *view) bool {
			view.self.Term = 0 // the leader makes no other decision from a view of another term
			(&Server{cfg: *v.cfg}).manageLeadership(v, view)
			return v.keepsLog.Load()
		}
		checkDecisions(t, keepsLog, when(false), when(true, "b lags"))
	})
}

func TestFilesShrinkEveryTenSecondsUnlessAFollowerNeedsTheLog(t *testing.T) {
	withVoter(t, 0, func(t *testing.T, v *voter) {
		for step, c := range []struct {
			wait     time.Duration
			keepsLog bool
			size     int
			want     bool
		}{
			{0, false, 2 * mib, false}, {0, false, 0, false}, {10 * time.Second, true, 0, false}, {0, false, 0, true},
			{0, false, 2 * mib, false}, {6 * time.Second, false, 0, false}, {time.Second, false, 0, true},
		} {
			v.keepsLog.Store(true)
			time.Sleep(c.wait)
			synctest.Wait() // a poll that is due at this instant must not see the change before the commit
			v.keepsLog.Store(c.keepsLog)
			if got := commitValue(t, v, c.size); got != c.want {
				t.Errorf("step %d: got a compaction %v, want %v", step, got, c.want)
			}
			if got := v.usage().free; got != 100*mib {
				t.Errorf("step %d: got %d free bytes, want the %d that the disk reports", step, got, 100*mib)
			}
		}
	})
}

func TestElectionTimeoutGrowsWithEachFailedElection(t *testing.T) {
	withVoter(t, 0, func(t *testing.T, v *voter) {
		for _, c := range []struct {
			term     uint64
			leader   raft.ServerID
			isCutOff bool
			want     time.Duration // in seconds
		}{
			{10, "a/1", false, 1}, {11, "", false, 1}, {12, "", false, 2}, {12, "", false, 2}, {13, "", false, 3},
			{14, "", false, 4}, {15, "", false, 5}, {16, "", false, 5}, {16, "a/1", false, 1},
			{17, "", true, 1}, {18, "", true, 1}, {19, "", false, 1}, {20, "", false, 2},
			{20, "a/1", false, 1}, {90, "", false, 1}, // the term of a server that was cut off
		} {
			view := healthyView()
			view.self.Term, view.self.Leader = c.term, c.leader
			if c.isCutOff {
				view.reports = map[string]*report{"a": view.self}
			}
			v.elections.observe(view)
			v.adaptElectionTimeout()
			if got := v.raft.ReloadableConfig().ElectionTimeout; got != c.want*time.Second {
				t.Errorf("in term %d with the leader %q: got %v, want %v", c.term, c.leader, got, c.want*time.Second)
			}
		}
	})
}

func TestEngineThatCannotOpenStopsTheVoterUnlessItsTermIsOver(t *testing.T) {
	errEngine := errors.New("the engine has failed")
	withVoter(t, 0, func(t *testing.T, v *voter) {
		v.cfg.OpenEngine = func(wiring.Journal) (func(), error) {
			time.Sleep(time.Second)
			return nil, errEngine
		}
		for _, step := range []struct {
			grace time.Duration
			want  error
		}{{time.Second / 2, nil}, {2 * time.Second, errEngine}} {
			v.startLeading(v.leaderTerm(), 0)
			v.stopLeading(step.grace)
			if got := context.Cause(v.running); !errors.Is(got, step.want) {
				t.Errorf("in a term of %v, got the failure %v, want %v", step.grace, got, step.want)
			}
		}
	})
}

func TestHandoverWaitsForAnotherLeaderUntilTheTimeout(t *testing.T) {
	withVoter(t, 0, func(t *testing.T, v *voter) {
		started := time.Now()
		v.handOver("absent/1")
		if got := time.Since(started); got != v.cfg.Timeout {
			t.Errorf("got a wait of %v, want %v", got, v.cfg.Timeout)
		}
	})
}

func TestLeaderRetriesOnlyItsMembersInItsTerm(t *testing.T) {
	withVoter(t, 0, func(t *testing.T, v *voter) {
		term := v.leaderTerm()
		got := [3]bool{v.replicatesTo(v.id, term), v.replicatesTo("b/1", term), v.replicatesTo(v.id, term+1)}
		if want := [3]bool{true, false, false}; got != want {
			t.Errorf("for a member, another server and another term: got %v, want %v", got, want)
		}
	})
}

func TestAppliedEntriesAreNeverOverwritten(t *testing.T) {
	for _, c := range []struct {
		first, applied uint64
		want, wantOpen error
	}{
		{first: 4, applied: 3},
		{first: 3, applied: 0},
		{first: 3, applied: 3, want: raftstore.ErrReopen},
		{first: 2, applied: 0, want: raftstore.ErrReopen, wantOpen: raftstore.ErrRestored},
	} {
		var log logBuffer
		dir := t.TempDir()
		store := storeWithSnapshot(t, dir, "a")
		must(t, store.StoreLogs([]*raft.Log{{Index: 3}, {Index: 4}}))
		v := &voter{cfg: &Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, machine: new(stateMachine)}
		v.running, v.fail = context.WithCancelCause(t.Context())
		v.machine.applied.Store(c.applied)

		if err := (guardedLog{store, v}).DeleteRange(c.first, 4); err != c.want || context.Cause(v.running) != c.want {
			t.Errorf("%+v: got %v, and the voter's failure %v; want %v for both", c, err, context.Cause(v.running), c.want)
		}
		if c.want != nil {
			log.wantCount(t, fmt.Sprint("entries=", 5-c.first), 1)
		}
		store.Close()
		store, err := raftstore.Open(dir, noSync)
		if err == nil {
			store.Close()
		}
		if err != c.wantOpen {
			t.Errorf("%+v: got %v from Open, want %v", c, err, c.wantOpen)
		}
	}
}

func TestReportHasTheAgeOfTheLastChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serverSeeing(healthyView())
		s.local.store = storeWithSnapshot(t, t.TempDir(), "a")
		change := encodeEntry(1, memkv.WriteSet("change"))
		for i, c := range []struct {
			entry    raft.Log
			wantIdle time.Duration
		}{
			{raft.Log{Type: raft.LogCommand, Data: encodeEntry(1, nil)}, 0},
			{raft.Log{Type: raft.LogCommand, Data: change}, time.Second},
			{raft.Log{Type: raft.LogConfiguration, Data: change}, 2 * time.Second},
		} {
			c.entry.Index = uint64(3 + i)
			must(t, s.local.store.StoreLog(&c.entry))
			time.Sleep(time.Second)
			if got := s.report().Idle; got != c.wantIdle {
				t.Errorf("got %v since the change, want %v", got, c.wantIdle)
			}
		}
	})
}
