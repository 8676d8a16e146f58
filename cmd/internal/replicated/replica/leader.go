package replica

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
)

var errLeadershipLost = errors.New("this server lost the leadership before a majority confirmed the change")

// journal implements wiring.Journal for one term.
type journal struct {
	raft      *raft.Raft
	term      uint64
	leading   context.Context
	committed chan *state
	latest    *state
	maxIdle   time.Duration
	capacity  *atomic.Int64
	growth    *atomic.Int64
}

func (j *journal) Load() (*memkv.Map, time.Duration) {
	return j.latest.contents, min(max(time.Since(j.latest.changed), 0), j.maxIdle)
}

// Append waits for the state machine, because Raft's future may never complete if Raft shuts down.
func (j *journal) Append(changes memkv.WriteSet) (*memkv.Map, error) {
	if j.leading.Err() != nil {
		return nil, wiring.ErrNotAppended
	}
	j.raft.Apply(encodeEntry(j.term, changes), 0)
	select {
	case j.latest = <-j.committed:
		return j.latest.contents, nil
	case <-j.leading.Done():
		return nil, errLeadershipLost
	}
}

// A leadership controls the outbox engine during one term as the leader.
type leadership struct {
	term  uint64
	stop  context.CancelFunc // closes the engine after its pending commits
	abort context.CancelFunc // also fails those commits
	done  chan struct{}
}

// leaderTerm returns the term in which this server is the leader, or 0. Raft stores a term before it leads in that
// term, and steps down before it stores a later one.
func (v *voter) leaderTerm() uint64 {
	term := v.store.Term()
	if v.raft.State() != raft.Leader || v.store.Term() != term {
		return 0
	}
	return term
}

// startLeading starts the outbox engine. It must be called at most once for each term.
func (v *voter) startLeading(term uint64, maxIdle time.Duration) {
	leading, abort := context.WithCancel(v.running)
	serving, stop := context.WithCancel(leading)
	done := make(chan struct{})
	v.leadership = &leadership{term: term, stop: stop, abort: abort, done: done}
	go func() {
		defer close(done)
		j := &journal{
			raft: v.raft, term: term, leading: leading, committed: make(chan *state, 1), maxIdle: maxIdle,
			capacity: &v.capacity, growth: &v.growth,
		}
		err := v.lead(serving, j)
		if err != nil && leading.Err() == nil {
			v.fail(fmt.Errorf("cannot open the outbox: %w", err))
		}
	}()
}

func (v *voter) lead(serving context.Context, j *journal) error {
	v.machine.setJournal(j)
	defer v.machine.setJournal(nil)
	// An empty entry acts as a barrier: once it is applied, so are the entries of all earlier leaders.
	if _, err := j.Append(nil); err != nil {
		return err
	}
	closeEngine, err := v.cfg.OpenEngine(j)
	if err != nil {
		return err
	}
	defer closeEngine()
	v.isServing.Store(true)
	v.cfg.Logger.Info("this server is now the leader of the outbox", "term", j.term)
	<-serving.Done()
	v.isServing.Store(false)
	v.cfg.Logger.Info("this server is no longer the leader of the outbox", "term", j.term)
	return nil
}

// stopLeading closes the engine, if there is one. Its pending commits may take up to grace.
func (v *voter) stopLeading(grace time.Duration) {
	l := v.leadership
	if l == nil {
		return
	}
	defer l.abort()
	defer time.AfterFunc(grace, l.abort).Stop()
	l.stop()
	<-l.done
	v.leadership = nil
}

// handOver tries to make successor the leader. The voter must be closed afterwards, even if that fails.
func (v *voter) handOver(successor raft.ServerID) {
	v.stopLeading(v.cfg.Timeout) // an entry that is appended during the transfer can make the successor lose its election
	v.raft.LeadershipTransferToServer(successor, raft.ServerAddress(successor))
	ctx, cancel := context.WithTimeout(v.running, v.cfg.Timeout)
	defer cancel()
	for await.Sleep(ctx, 5*time.Millisecond) { // keep running, because the successor may need this server's vote
		if _, leader := v.raft.LeaderWithID(); leader != "" && leader != v.id {
			return
		}
	}
}
