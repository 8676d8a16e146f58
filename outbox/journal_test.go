package outbox

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A FakeLog replaces Raft in tests. Only the most recently elected journal can append to it.
type FakeLog struct {
	mu         sync.Mutex
	contents   *memkv.Map
	lastCommit time.Time
	leader     *fakeJournal
	fault      Fault
	stall      chan struct{}
	appends    []int

	DisksAreFull atomic.Bool
	Capacity     atomic.Int64 // disk size in bytes; 0 means unlimited
}

// Fault is the outcome of an Append.
type Fault int

const (
	NoFault            Fault = iota
	NotAppended              // nothing was stored, and the leader knows it
	UncertainLost            // nothing was stored, but the leader cannot tell
	UncertainCommitted       // the changes were stored, but the leader cannot tell
)

func NewFakeLog(contents *memkv.Map) *FakeLog {
	return &FakeLog{contents: contents, lastCommit: time.Now()}
}

// Elect deposes the current leader without notifying it, and makes cfg the configuration of the next one.
func (l *FakeLog) Elect(cfg *Config) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leader = &fakeJournal{l}
	cfg.wired().SharedOutbox, cfg.wired().Journal = true, l.leader
}

// FailNext sets the outcome of the next Append.
func (l *FakeLog) FailNext(fault Fault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fault = fault
}

// StallNext keeps the next Append from returning until resume is called. Its outcome is decided before it stalls.
func (l *FakeLog) StallNext() (resume func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	stall := make(chan struct{})
	l.stall = stall
	return sync.OnceFunc(func() { close(stall) })
}

// Restart forgets the time of the last commit, as a restart of all servers does.
func (l *FakeLog) Restart() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastCommit = time.Now()
}

// Appends returns the size of every write set so far, including those that failed.
func (l *FakeLog) Appends() []int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.appends)
}

type fakeJournal struct{ *FakeLog }

func (j *fakeJournal) Load() (*memkv.Map, time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.contents.Clone(), time.Since(j.lastCommit)
}

func (j *fakeJournal) Space(growth int64) (forJobs, forResults int64) {
	if j.DisksAreFull.Load() {
		return -1, -1
	}
	free := cmp.Or(j.Capacity.Load(), 1<<40) - j.Size() - growth
	return free, free + j.Capacity.Load()/8
}

func (l *FakeLog) Size() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.contents.Size()
}

func (j *fakeJournal) Append(changes memkv.WriteSet) (*memkv.Map, error) {
	j.mu.Lock()
	contents, err := j.appendLocked(changes, j.fault)
	stall := j.stall
	j.fault, j.stall = NoFault, nil
	j.mu.Unlock()
	if stall != nil {
		<-stall
	}
	return contents, err
}

func (j *fakeJournal) appendLocked(changes memkv.WriteSet, fault Fault) (*memkv.Map, error) {
	j.appends = append(j.appends, len(changes))
	if j.leader != j {
		return nil, wiring.ErrNotAppended
	}
	if fault == NoFault || fault == UncertainCommitted {
		if err := j.contents.Apply(changes); err != nil {
			panic(err)
		}
		j.lastCommit = time.Now()
	}
	if fault == NoFault {
		return j.contents.Clone(), nil
	}
	j.leader = nil
	if fault == NotAppended {
		return nil, wiring.ErrNotAppended
	}
	return nil, errors.New("leadership lost")
}
