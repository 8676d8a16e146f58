package lww

import (
	"bytes"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/packed"
)

// view presents a table as readers see it: for each key, the latest entry that is neither deleted nor expired.
type view struct {
	table   packed.Table
	horizon uint64 // entries with stamps up to this have expired
}

func (v *view) clone(prefix []byte) view { return view{v.table.Clone(prefix), v.horizon} }

func (v *view) better(shown, e entry) entry {
	if !e.Deleted && e.Stamp > v.horizon && beats(e, shown) {
		return e
	}
	return shown
}

func (v *view) shown(key []byte) entry {
	own, rival := v.lookUp(key, 0)
	return v.better(rival, own)
}

// lookUp returns one owner's entry for key, and the entry that readers would see without it.
func (v *view) lookUp(key []byte, owner uint64) (own, rival entry) {
	for e := range v.table.From(key) {
		if !bytes.Equal(e.Key, key) {
			break
		}
		if e.Owner == owner {
			own = e
		} else {
			rival = v.better(rival, e)
		}
	}
	return own, rival
}

// pop removes and returns the next visible entry of a cloned view. It returns the zero entry at the end.
func (v *view) pop() (shown entry) {
	for {
		next := v.table.First()
		if next.Stamp == 0 || shown.Stamp != 0 && !bytes.Equal(next.Key, shown.Key) {
			return shown
		}
		shown = v.better(shown, v.table.Pop())
	}
}

func looksSame(a, b entry) bool {
	return (a.Stamp == 0) == (b.Stamp == 0) && bytes.Equal(a.Value, b.Value)
}

// store is the state common to all replica types. Its lock also guards the fields of the embedding type.
type store struct {
	config  Config
	refresh func()       // optional; called before each read, without the lock
	size    atomic.Int64 // size of the unexpired entries

	mu sync.RWMutex
	view
	live     int // number of keys that have a value
	watchers []*Watcher

	decoded      sync.Map // results of Decoded, by key; added under the read lock and removed under the write lock
	decodedCount atomic.Int64
}

// maxDecoded limits the results that a store keeps for Decoded, because each takes much more memory than its entry.
const maxDecoded = 1 << 16

func (s *store) beginRead() {
	if s.refresh != nil {
		s.refresh()
	}
	s.mu.RLock()
}

func (s *store) Get(key string) (value []byte, ok bool) {
	s.beginRead()
	defer s.mu.RUnlock()
	e := s.shown([]byte(key))
	return bytes.Clone(e.Value), e.Stamp != 0
}

func (s *store) Decoded(key string, decode func(text []byte) any) (value any, ok bool) {
	s.beginRead()
	defer s.mu.RUnlock()
	if value, ok := s.decoded.Load(key); ok {
		return value, true
	}
	e := s.shown([]byte(key))
	if e.Stamp == 0 {
		return nil, false
	}
	value = decode(e.Value)
	if s.decodedCount.Load() < maxDecoded {
		if _, isKept := s.decoded.LoadOrStore(string(e.Key), value); !isKept {
			s.decodedCount.Add(1)
		}
	}
	return value, true
}

func (s *store) Len() int {
	s.beginRead()
	defer s.mu.RUnlock()
	return s.live
}

// Size returns the number of bytes that count toward Config.MaxWritten. It takes no lock.
func (s *store) Size() int { return int(s.size.Load()) }

// Prefix yields the keys that start with prefix, in order, from a snapshot taken when iteration starts.
func (s *store) Prefix(prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		s.beginRead()
		v := s.clone([]byte(prefix))
		s.mu.RUnlock()
		for e := v.pop(); e.Stamp != 0; e = v.pop() {
			if !yield(string(e.Key), bytes.Clone(e.Value)) {
				return
			}
		}
	}
}

// replaceLocked replaces old with e, either of which may be the zero entry. old and rival are the results of lookUp,
// and their byte slices are invalid afterward.
func (s *store) replaceLocked(old, e, rival entry) {
	s.accountLocked(old, e, rival)
	if e.Stamp == 0 {
		s.table.Remove(old.Key, old.Owner)
	} else {
		s.table.Put(e)
	}
}

// accountLocked updates the size, the key count and the watchers for a replacement. It must be called before the view
// changes.
func (s *store) accountLocked(old, e, rival entry) {
	s.size.Add(int64(s.growthLocked(old, e)))
	before, after := s.better(rival, old), s.better(rival, e)
	key := after.Key
	switch {
	case looksSame(before, after):
		return
	case before.Stamp == 0:
		s.live++
	case after.Stamp == 0:
		s.live--
		key = before.Key
	}
	if _, wasKept := s.decoded.LoadAndDelete(string(key)); wasKept {
		s.decodedCount.Add(-1)
	}
	for _, w := range s.watchers {
		w.noteChangeLocked(key, after)
	}
}

func (s *store) growthLocked(old, e entry) (growth int) {
	if e.Stamp > s.horizon {
		growth += entrySize(e)
	}
	if old.Stamp > s.horizon {
		growth -= entrySize(old)
	}
	return growth
}

// mergeStep is the number of entries that a merge applies before it releases the lock for waiting readers.
const mergeStep = 1024

// applyAll calls apply, with the lock held, for each entry of a validated list. It returns the last error.
func (s *store) applyAll(list []byte, apply func(entry) error) (last error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := 0
	for e := range entriesOf(list) {
		if err := apply(e); err != nil {
			last = err
		}
		count++
		if count%mergeStep == 0 {
			s.mu.Unlock()
			s.mu.Lock()
		}
	}
	return last
}
