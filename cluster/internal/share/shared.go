package share

import (
	"context"
	"slices"
	"sync"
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
	writers await.Crew // the calls of Write
	callers await.Crew // all others that call state

	source  chan rumour // holds the peer to ask next
	changed await.Bell  // of synced

	// Only keepEqual uses this block.
	repairs pace.Limiter
	resting <-chan time.Time // ends the pause after a repair; nil outside it

	mu       sync.Mutex
	ring     ring
	outdated <-chan struct{} // closed when ring is
	version  uint64          // counts the changes that this package knows of
	measured measurement
	size     int      // of the snapshot at most
	included []uint64 // digests of states that this one includes, the latest last
	met      bool     // it has merged the copy of a peer
	synced   bool
	syncErr  error // why it is not

	allLack, writersLack doubt // see leave.go
}

// Add begins to share a state. Errors: ErrShared, ErrClosed, *codec.LimitError.
func (s *Sharer) Add(name string, state State, traits Traits) (*Shared, error) {
	sh := &Shared{sharer: s, name: name, id: wire.DigestOf([]byte(name)), state: state, source: make(chan rumour, 1)}
	sh.traits, sh.ended = traits, make(chan struct{})
	sh.differ, _ = state.(Differ)
	sh.synced = IsReserved(name) // it is nearly always empty, which a digest shows for less
	sh.size = len(state.Snapshot())
	if sh.size > 0 {
		sh.noteUnique(false)
	}
	if sh.size > MaxState {
		return nil, &codec.LimitError{What: "state", Size: sh.size, Limit: MaxState}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.draining {
		return nil, ErrClosed
	}
	if s.states[sh.id] != nil {
		return nil, ErrShared
	}
	sh.ctx, sh.cancel = context.WithCancel(s.ctx)
	if !s.crew.Start(sh.tend) || !s.crew.Start(sh.keepEqual) {
		return nil, ErrClosed
	}
	s.states[sh.id] = sh
	s.comparing.Do(func() { s.crew.Start(s.compareRegularly) })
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
	sh.noteChange(len(change))
	sh.sharer.count(&sh.sharer.stats.Sent, 1)
	sh.sharer.spreader.add(sh.name, change)
	return nil
}

// Send merges a change and spreads it. Errors: *codec.LimitError, those of Write and of the state's Merge.
func (sh *Shared) Send(change []byte) error {
	return sh.Write(func() ([]byte, error) {
		if err := sh.checkRoom(len(change)); err != nil {
			return nil, err
		}
		return change, sh.state.Merge(change)
	})
}

// checkRoom fails if the state and so many more bytes exceed MaxState. It takes a snapshot only when all that was
// merged since the last one could have filled the state.
func (sh *Shared) checkRoom(more int) error {
	sh.mu.Lock()
	estimate := sh.size
	sh.mu.Unlock()
	if estimate+more <= MaxState {
		return nil
	}
	size := len(sh.state.Snapshot())
	sh.mu.Lock()
	sh.size = max(size, size+sh.size-estimate) // with what was merged meanwhile
	sh.mu.Unlock()
	if size+more > MaxState {
		return &codec.LimitError{What: "state with this change", Size: size + more, Limit: MaxState}
	}
	return nil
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
		s.log.Warn("cannot merge what a peer has of a shared state", "state", sh.name, "peer", from, "err", err)
	}
	return err
}

func (sh *Shared) noteChange(size int) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.version++
	sh.size = min(sh.size+size, MaxMerged)
}

// measurement is a digest, and how long it holds.
type measurement struct {
	digest  uint64
	summary []byte // of a Differ
	version uint64
	until   time.Time // its owner may change the state without a word, as by expiry
}

// measureTime is how long the digest of an unchanged state holds, for each MiB that it is made of.
const measureTime = 5 * time.Second

// measure returns the state's digest. It reports false if the sharing has ended.
func (sh *Shared) measure() (measurement, bool) {
	sh.mu.Lock()
	m, version := sh.measured, sh.version
	sh.mu.Unlock()
	if m.version == version && time.Now().Before(m.until) {
		return m, true
	}
	if !sh.callers.Enter() {
		return measurement{}, false
	}
	defer sh.callers.Leave()

	b := sh.describe()
	m = measurement{digest: wire.DigestOf(b), version: version}
	if sh.differ != nil {
		m.summary = b
	}
	m.until = time.Now().Add(sh.sharer.interval/2 + measureTime*time.Duration(len(b))>>20)

	sh.noteIncluded(m.digest)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.measured = m
	return m, true
}

// describe returns the bytes that the digest is made of. The caller is one of sh.callers.
func (sh *Shared) describe() []byte {
	if sh.differ != nil {
		return sh.differ.Summary()
	}
	return sh.state.Snapshot()
}

func (sh *Shared) currentVersion() uint64 {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.version
}

// maxIncluded bounds Shared.included.
const maxIncluded = 32

// noteIncluded remembers the digest of a state that this one has been, or has merged. A peer that shows it has no news.
func (sh *Shared) noteIncluded(digest uint64) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !slices.Contains(sh.included, digest) {
		sh.included = append(sh.included[max(0, len(sh.included)+1-maxIncluded):], digest)
	}
}

func (sh *Shared) includes(digest uint64) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return digest == 0 || slices.Contains(sh.included, digest)
}

// peers returns the other nodes that share the state.
func (sh *Shared) peers() ring {
	sh.mu.Lock()
	r, outdated := sh.ring, sh.outdated
	sh.mu.Unlock()
	if outdated != nil && !isClosed(outdated) {
		return r
	}
	outdated = sh.sharer.cluster.Changed()
	r = newRing(sh.sharer.cluster.Peers(sh.name))
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.ring, sh.outdated = r, outdated
	return r
}

// SomeWriters returns up to count random peers that may write the state, and leaves only for lack of others.
func (sh *Shared) SomeWriters(count int) []Peer {
	writers := sh.peers().writers()
	return writers[:min(len(writers), count)]
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
