package share

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// State is cluster.State.
type State interface {
	Snapshot() []byte
	Merge([]byte) error
}

// Differ is cluster.Differ.
type Differ interface {
	Summary() []byte
	Diff(summary []byte) []byte
}

// Shared is one state of a Sharer.
type Shared struct {
	sharer *Sharer
	name   string
	id     uint64
	state  State
	differ Differ // nil if state is none
	traits Traits
	ended  chan struct{} // closed when tend has returned

	ctx     context.Context // ends with Close, or with the Sharer
	cancel  context.CancelFunc
	writers await.TaskGroup // the calls of Write
	callers await.TaskGroup // all others that call state

	hints          chan repairHint // holds the peer to ask next
	changed        await.Notifier  // of synced and fetching
	responding     await.Mutex     // held while an answer is made
	isLeaving      atomic.Bool     // the state declines hand-overs
	hasInitialData atomic.Bool     // see countInitialData
	isMeasuring    atomic.Bool     // see lastMeasurement
	isSizing       atomic.Bool     // see refreshSize
	slicedFetches  atomic.Int32    // those that have merged a part of their answer
	final          *measurement    // of the copy of a closed state

	gathering gathering
	inbox     inbox
	ledger    *ledger

	// Only syncLoop uses this block.
	repairs     pace.Limiter
	repairDelay <-chan time.Time // ends the pause after a repair; nil outside it

	mu        sync.Mutex
	ring      ring
	ringBuilt time.Time
	outdated  <-chan struct{} // closed when ring is
	version   uint64          // counts the changes that this package knows of
	forgotten uint64          // the version of the last NoteForgotten
	measured  measurement
	size      int      // of the snapshot at most
	included  []uint64 // digests of states that this one includes, the latest last
	met       bool     // it has merged the copy of a peer
	synced    bool
	syncErr   error               // why it is not
	fetching  map[uint64]bool     // see beginFetch
	conflicts map[uint64]conflict // by instance
	lastMatch lastMatch
	lastAudit time.Time // when the state was last known to include a peer's

	snapshotSize  int       // of the last snapshot
	sized         time.Time // when it was taken
	lastChange    time.Time // when one was made here, or arrived with a number
	lastUncounted time.Time // when one arrived without
}

func (s *Sharer) newShared(name string, state State, traits Traits) *Shared {
	sh := &Shared{
		sharer: s, name: name, id: wire.DigestOf([]byte(name)), state: state, traits: traits,
		ended:     make(chan struct{}),
		hints:     make(chan repairHint, 1),
		conflicts: make(map[uint64]conflict),
		ledger:    new(ledger),
		fetching:  make(map[uint64]bool),

		// A reserved state makes no first fetch. Most are empty, and the digests of the first rounds find those that differ.
		synced: IsReserved(name),
	}
	sh.differ, _ = state.(Differ)
	return sh
}

// Add begins to share a state. Errors: ErrShared, ErrClosed, *codec.LimitError.
func (s *Sharer) Add(name string, state State, traits Traits) (*Shared, error) {
	sh := s.newShared(name, state, traits)
	if traits.Size == nil { // a map keeps its own limits
		if size := sh.takeSize(); size > MaxState {
			return nil, &codec.LimitError{What: "state", Size: size, Limit: MaxState}
		}
	}
	first, _ := sh.measure()
	sh.hasInitialData.Store(first.digest != 0)
	sh.lastAudit = time.Now()

	s.mu.Lock()
	defer s.mu.Unlock()
	if await.IsClosed(s.draining) {
		return nil, ErrClosed
	}
	if s.states[sh.id] != nil {
		return nil, ErrShared
	}
	sh.ctx, sh.cancel = context.WithCancel(s.ctx)
	sh.inbox.memory = s.budget.Account(maxQueued)
	if !s.tasks.Start(sh.syncLoop) || !s.tasks.Start(sh.mergeArrivals) || !s.tasks.Start(sh.run) {
		return nil, ErrClosed
	}
	s.states[sh.id] = sh
	s.beginComparing()
	s.activity.Notify()
	return sh, nil
}

// Done returns a channel that is closed when the sharing ends.
func (sh *Shared) Done() <-chan struct{} { return sh.ctx.Done() }

// Write runs apply, which changes the state and returns the change, and spreads that unless it is nil.
//
// Errors: ErrMayNotWrite, ErrClosed, and that of apply.
func (sh *Shared) Write(apply func() ([]byte, error)) error {
	if sh.ctx.Err() != nil || !sh.writers.Enter() {
		return ErrClosed
	}
	defer sh.writers.Leave()
	if !sh.sharer.cluster.Self(sh.name).Writes {
		return ErrMayNotWrite
	}
	change, err := apply()
	if err != nil || change == nil {
		return err
	}
	sh.stamp(&sh.lastChange)
	sh.noteChange(len(change))
	sh.sharer.count(&sh.sharer.stats.Sent, 1)
	sh.sharer.spreader.add(sh, change)
	return nil
}

// Send merges a change and spreads it. Errors: *codec.LimitError, those of Write and of the state's Merge.
func (sh *Shared) Send(change []byte) error {
	return sh.Write(func() ([]byte, error) {
		if err := sh.checkCapacity(len(change)); err != nil {
			return nil, err
		}
		return change, sh.state.Merge(change)
	})
}

// merge applies bytes of a peer.
func (sh *Shared) merge(b []byte, from string) error {
	if !sh.callers.Enter() {
		return ErrClosed
	}
	defer sh.callers.Leave()
	err := sh.state.Merge(b)
	sh.noteChange(len(b)) // a failed merge may have applied a part
	if err != nil {
		s := sh.sharer
		s.count(&s.stats.Rejected, 1)
		s.log.Warn("cannot merge a peer's copy of a shared state", "state", sh.name, "peer", from, "err", err)
	}
	return err
}

// callAsync runs f, which calls the state, in a goroutine of its own, unless the last one with that flag still runs.
func (sh *Shared) callAsync(isRunning *atomic.Bool, f func()) {
	if isRunning.CompareAndSwap(false, true) {
		sh.callers.Start(func() {
			defer isRunning.Store(false)
			f()
		})
	}
}

func (sh *Shared) noteChange(size int) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.version++
	sh.size = min(sh.size+size, MaxMerged)
	sh.sharer.activity.Notify()
}

// A ring of more than largeRing peers is kept for ringTimePerPeer each, even if the members change. During a mass start,
// every arrival would otherwise rebuild it. The digests cover a peer that misses a change in that time.
const (
	largeRing       = 256
	ringTimePerPeer = 50 * time.Microsecond
)

// peers returns the other nodes that share the state.
func (sh *Shared) peers() ring {
	sh.mu.Lock()
	r, outdated := sh.ring, sh.outdated
	isRecent := len(r) > largeRing && time.Since(sh.ringBuilt) < time.Duration(len(r))*ringTimePerPeer
	sh.mu.Unlock()
	if isRecent || outdated != nil && !await.IsClosed(outdated) {
		return r
	}
	outdated = sh.sharer.cluster.Changed()
	r = newRing(sh.sharer.cluster.Peers(sh.name))
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.ring, sh.outdated, sh.ringBuilt = r, outdated, time.Now()
	return r
}

// SomeWriters returns up to count random peers that may write the state, and leaves only for lack of others.
func (sh *Shared) SomeWriters(count int) []Peer {
	writers := sh.peers().writers()
	return writers[:min(len(writers), count)]
}
