package lww

import (
	"bytes"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/packed"
)

// view is entries as readers see them: of each key the latest that is neither deleted nor expired.
type view struct {
	table   packed.Table
	horizon uint64 // the stamps up to it have expired
}

func (v *view) clone(prefix []byte) view { return view{v.table.Clone(prefix), v.horizon} }

// better returns e if readers would see it rather than shown, and otherwise shown.
func (v *view) better(shown, e entry) entry {
	if !e.Deleted && e.Stamp > v.horizon && beats(e, shown) {
		return e
	}
	return shown
}

// shown returns the entry that readers see for a key, or the zero entry.
func (v *view) shown(key []byte) entry {
	own, rival := v.lookUp(key, 0)
	return v.better(rival, own)
}

// lookUp returns one owner's entry of a key, and the entry that readers would see without it.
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

// pop takes a clone's next key that has a value. It returns the zero entry at the end.
func (v *view) pop() (shown entry) {
	for {
		next := v.table.First()
		if next.Stamp == 0 || shown.Stamp != 0 && !bytes.Equal(next.Key, shown.Key) {
			return shown
		}
		shown = v.better(shown, v.table.Pop())
	}
}

// looksSame reports whether readers cannot tell two results of shown apart.
func looksSame(a, b entry) bool {
	return (a.Stamp == 0) == (b.Stamp == 0) && bytes.Equal(a.Value, b.Value)
}

// store is what all kinds of replica have in common. Its lock also guards their own fields.
type store struct {
	config  Config
	refresh func()       // precedes each read, without the lock; may be nil
	size    atomic.Int64 // of the entries that have not expired

	mu sync.RWMutex
	view
	live     int // keys that have a value
	watchers []*Watcher
}

// beginRead takes the lock for reading.
func (s *store) beginRead() {
	if s.refresh != nil {
		s.refresh()
	}
	s.mu.RLock()
}

// Get returns the value of a key.
func (s *store) Get(key string) (value []byte, ok bool) {
	s.beginRead()
	defer s.mu.RUnlock()
	e := s.shown([]byte(key))
	return bytes.Clone(e.Value), e.Stamp != 0
}

// Len returns the number of keys that have a value.
func (s *store) Len() int {
	s.beginRead()
	defer s.mu.RUnlock()
	return s.live
}

// Size returns the bytes that count towards Config.MaxWritten. It takes no lock.
func (s *store) Size() int { return int(s.size.Load()) }

// Prefix yields the keys that begin with prefix in order, as they are when the loop begins.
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

// replaceLocked puts e in place of old. Either may be the zero entry. old and rival are the results of lookUp,
// and their bytes are void afterwards.
func (s *store) replaceLocked(old, e, rival entry) {
	s.accountLocked(old, e, rival)
	if e.Stamp == 0 {
		s.table.Remove(old.Key, old.Owner)
	} else {
		s.table.Put(e)
	}
}

// accountLocked is replaceLocked for the figures and the watchers alone. It must precede the change of the view.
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
	for _, w := range s.watchers {
		w.noteChangeLocked(key, after)
	}
}

// growthLocked returns what Size gains if e replaces old.
func (s *store) growthLocked(old, e entry) (growth int) {
	if e.Stamp > s.horizon {
		growth += entrySize(e)
	}
	if old.Stamp > s.horizon {
		growth -= entrySize(old)
	}
	return growth
}

// mergeStep is the number of entries that a merge applies at a time, so that readers do not wait for a whole snapshot.
const mergeStep = 1024

// applyAll calls apply under the lock for each entry of a checked list, and returns the last error.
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
