package replica

import (
	"context"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/storage/memkv"
)

// voterID returns the ID of a Raft server, which is also its address.
func voterID(id raftstore.Identity) raft.ServerID { return raft.ServerID(id.Node + "/" + id.Disk) }

func nodeOf(id raft.ServerID) string {
	node, _, _ := strings.Cut(string(id), "/")
	return node
}

// voter is one run of a Raft server. After any failure, it is closed and another is started from the files.
type voter struct {
	cfg       *Config
	id        raft.ServerID
	store     *raftstore.Store
	machine   *stateMachine
	raft      *raft.Raft
	transport *transport
	started   time.Time

	running context.Context
	fail    context.CancelCauseFunc
	tasks   sync.WaitGroup

	leadership   *leadership // this and the next three fields belong to the goroutine of Server.run
	elections    electionCount
	lastAdequate time.Time // see shouldYield
	catchUpIndex uint64    // see hasCaughtUp
	isServing    atomic.Bool
	keepsLog     atomic.Bool // postpone compaction, which would make a lagging follower start over

	budget   atomic.Int64 // the free disk space plus the size of the files
	capacity atomic.Int64 // the size that a majority can store; see view.capacity
	growth   atomic.Int64 // the space that the leader reserves for stored jobs
}

func startVoter(cfg *Config, store *raftstore.Store, quiet *ratelog.Log) (*voter, error) {
	v := &voter{cfg: cfg, id: voterID(store.Stats().Identity), store: store, started: time.Now(), lastAdequate: time.Now()}
	v.running, v.fail = context.WithCancelCause(store.Healthy())
	v.machine = &stateMachine{contents: memkv.New(), store: store, running: v.running, fail: v.fail}

	rc := raft.DefaultConfig()
	rc.LocalID = v.id
	rc.Logger = (&raftLog{debug: cfg.Logger, errors: quiet, running: v.running}).logger()
	rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = cfg.Timeout, cfg.Timeout, cfg.Timeout
	rc.CommitTimeout = pollInterval / 2
	rc.MaxAppendEntries = 512
	// Disable Raft's compaction, which counts entries. maintainFiles compacts by size.
	rc.SnapshotThreshold, rc.TrailingLogs = math.MaxUint64, math.MaxUint64
	rc.ShutdownOnRemove = false

	transport, err := newTransport(v.running, store.Healthy(), cfg.Network, v.id, rc.Logger)
	if err == nil {
		v.transport = transport
		v.raft, err = raft.NewRaft(rc, v.machine, guardedLog{store, v}, store, store, transport)
		if err != nil {
			_ = transport.Close()
		}
	}
	if err != nil {
		v.fail(err)
		return nil, context.Cause(v.running)
	}
	transport.voter.Store(v)
	v.measureBudget()
	v.elections.term = store.Term()
	v.tasks.Go(v.maintainFiles)
	return v, nil
}

// close stops Raft and closes the store, which interrupts a snapshot in progress.
func (v *voter) close() {
	v.fail(context.Canceled)
	shutdown := v.raft.Shutdown()
	v.stopLeading(0)
	v.store.Close()
	_ = shutdown.Error() // it cannot fail, and closes the transport
	v.tasks.Wait()
}

// members returns Raft's latest configuration, which may not be committed yet.
func (v *voter) members() []raft.Server { return v.raft.GetConfiguration().Configuration().Servers }

func (v *voter) replicatesTo(id raft.ServerID, term uint64) bool {
	return v.leaderTerm() == term && slices.ContainsFunc(v.members(), func(m raft.Server) bool { return m.ID == id })
}

// maxFailedElections is the number of elections after which a voter without a leader is restarted. Each election adds
// votes to the log, and without new entries, only reopening the store compacts them.
const maxFailedElections = 500

// electionCount counts the elections since a server last had a leader. It does not subtract terms, because a server
// that is cut off keeps raising its term, and passes that term to the others when it returns.
type electionCount struct {
	term     uint64 // the latest term seen
	failed   int
	winnable int // the latest of those, during which a majority was reachable
}

func (e *electionCount) observe(view *view) {
	if view.self.Term > e.term {
		e.failed++
		e.winnable++
	}
	e.term = view.self.Term
	if view.self.Leader != "" {
		e.failed = 0
	}
	if view.self.Leader != "" || !view.reachesMajority() {
		e.winnable = 0
	}
}

// adaptElectionTimeout gives an election more time after each failed one. A vote takes six disk syncs, so with slow disks
// a short timeout would never elect a leader.
func (v *voter) adaptElectionTimeout() {
	const maxFactor = 5
	settings := v.raft.ReloadableConfig()
	settings.ElectionTimeout = v.cfg.Timeout * time.Duration(min(max(v.elections.winnable, 1), maxFactor))
	_ = v.raft.ReloadConfig(settings) // these values are valid
}

// guardedLog detects when the leader overwrites committed entries, which happens only after an undetected restore of
// another server. Raft does not check for that, so this server's contents would silently diverge.
type guardedLog struct {
	*raftstore.Store
	voter *voter
}

func (l guardedLog) DeleteRange(first, last uint64) error {
	isInSnapshot := first <= l.Snapshot().Index
	if !isInSnapshot && first > l.voter.machine.applied.Load() {
		return l.Store.DeleteRange(first, last)
	}
	l.voter.cfg.Logger.Error("acknowledged changes to the outbox are lost, probably because another server was restored from a backup",
		"entries", last-first+1)
	if isInSnapshot {
		l.MarkRestored()
	}
	l.voter.fail(raftstore.ErrReopen)
	return raftstore.ErrReopen
}
