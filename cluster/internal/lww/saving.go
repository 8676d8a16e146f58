package lww

import (
	"bytes"
	"iter"

	"github.com/parley-mesh/parley/internal/await"
)

// savable is a store that can tell what has changed since it was saved; see mapfile.Source. Each entry has the number
// of the round in which it was put. So there is no queue, however slow the disk is. Restored entries are of round 0.
type savable struct {
	store
	unsaved chan struct{}

	ended   uint64 // the last round that has ended
	latest  uint64 // the last round with a change
	rewrite uint64 // the last round that has made the earlier ones void
}

func (s *savable) init(config Config) {
	s.config = config
	s.unsaved = make(chan struct{}, 1)
}

// touchLocked notes a change, and returns its round.
func (s *savable) touchLocked() uint64 {
	if s.latest == s.ended {
		s.latest++
		await.Signal(s.unsaved)
	}
	return s.latest
}

// Unsaved implements mapfile.Source.
func (s *savable) Unsaved() <-chan struct{} { return s.unsaved }

// EndRound implements mapfile.Source.
func (s *savable) EndRound() (latest, rewrite uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = s.latest
	return s.latest, s.rewrite
}

// chunkSize is the size from which a chunk takes no more entries.
const chunkSize = 64 << 10

// chunks yields the entries from a round on, in at least one chunk. appendHead begins each, under the lock.
func (s *savable) chunks(round uint64, appendHead func([]byte) []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var chunk, next []byte
		for more := true; more; {
			s.mu.RLock()
			chunk, next, more = s.fillLocked(appendHead(chunk[:0]), next, round)
			s.mu.RUnlock()
			if !yield(chunk) {
				return
			}
		}
	}
}

// fillLocked appends entries from a key on, and returns the first key that has found no room.
func (s *savable) fillLocked(chunk, from []byte, round uint64) (filled, next []byte, more bool) {
	for e := range s.table.Since(from, round) {
		if len(chunk) >= chunkSize {
			return chunk, bytes.Clone(e.Key), true
		}
		chunk = appendEntry(chunk, e)
	}
	return chunk, nil, false
}
