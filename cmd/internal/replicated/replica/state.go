package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/storage/memkv"
)

const termSize = 8

// encodeEntry returns the data of a log entry: the term in which the engine was opened, and the changes of one commit.
func encodeEntry(term uint64, changes memkv.WriteSet) []byte {
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, termSize+len(changes)), term), changes...)
}

// state is the outbox as of one log entry.
type state struct {
	contents *memkv.Map
	changed  time.Time // when this server stored the last change
}

func readState(snapshot io.Reader, saved time.Time) (state, error) {
	s := state{memkv.New(), saved}
	return s, raftstore.ReadChunks(snapshot, func(chunk []byte) error { return s.contents.Apply(chunk) })
}

// apply applies a command entry, unless its engine was opened in an earlier term. Raft accepts such an entry if the
// same server was reelected, but that engine has missed the changes of the leaders in between.
func (s *state) apply(e *raft.Log) (isApplied bool, err error) {
	if len(e.Data) < termSize {
		return false, errors.New("it is too short")
	}
	term, changes := binary.BigEndian.Uint64(e.Data), e.Data[termSize:]
	if term != e.Term {
		return false, nil
	}
	if len(changes) > 0 {
		s.changed = e.AppendedAt
	}
	return true, s.contents.Apply(changes)
}

// Persist implements raft.FSMSnapshot. Raft closes or cancels the sink.
func (s *state) Persist(sink raft.SnapshotSink) error {
	const chunkSize = 256 << 10
	return raftstore.WriteChunks(sink, func(yield func([]byte) bool) {
		var chunk memkv.WriteSet
		for key, value := range s.contents.From(nil) {
			if len(chunk) >= chunkSize {
				if !yield(chunk) {
					return
				}
				chunk = chunk[:0]
			}
			chunk.Put(key, value)
		}
		if len(chunk) > 0 {
			yield(chunk)
		}
	})
}

func (*state) Release() {}

func (s *state) clone() *state { return &state{s.contents.Clone(), s.changed} }

// stateMachine implements raft.FSM. Raft never calls its methods concurrently.
type stateMachine struct {
	state
	store   *raftstore.Store
	running context.Context // once running is done, the state may be incomplete
	fail    context.CancelCauseFunc

	applied atomic.Uint64 // the index of the last command
	size    atomic.Int64

	mu      sync.Mutex
	journal *journal // set while this server is the leader
}

func (m *stateMachine) setJournal(j *journal) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.journal = j
}

func (m *stateMachine) Apply(e *raft.Log) any {
	if m.running.Err() != nil {
		return nil
	}
	m.applied.Store(e.Index)
	isApplied, err := m.apply(e)
	if err != nil {
		m.fail(fmt.Errorf("cannot apply log entry %d: %w", e.Index, err))
		return nil
	}
	m.size.Store(m.contents.Size())
	m.mu.Lock()
	defer m.mu.Unlock()
	if isApplied && m.journal != nil && m.journal.term == e.Term {
		m.journal.committed <- m.clone() // does not block, because a journal has one entry in flight
	}
	return nil
}

// StoreConfiguration implements raft.ConfigurationStore. Without it, Raft cannot take a snapshot between a membership
// change and the next commit.
func (*stateMachine) StoreConfiguration(uint64, raft.Configuration) {}

func (m *stateMachine) Snapshot() (raft.FSMSnapshot, error) {
	return m.clone(), context.Cause(m.running)
}

func (m *stateMachine) Restore(snapshot io.ReadCloser) (err error) {
	m.applied.Store(0)
	m.state = state{} // release the old contents before loading the new
	m.state, err = readState(snapshot, m.store.Snapshot().Saved)
	if err != nil {
		m.fail(fmt.Errorf("cannot load the snapshot: %v", err))
	}
	m.size.Store(m.contents.Size())
	return err
}
