package lww

import (
	"bytes"
	"iter"

	"github.com/parley-mesh/parley/internal/await"
)

// savable is a store that tracks what has changed since the last save. Changes are grouped into numbered rounds; see
// mapfile.Source. Each entry records its round, so no queue builds up even if the disk is slow.
type savable struct {
	store
	unsaved chan struct{}

	ended   uint64 // last round that has ended
	latest  uint64 // last round with a change
	rewrite uint64 // last round that invalidated all earlier ones
}

func (s *savable) init(config Config) {
	s.config = config
	s.unsaved = make(chan struct{}, 1)
}

// touchLocked records a change, and returns its round.
func (s *savable) touchLocked() uint64 {
	if s.latest == s.ended {
		s.latest++
		await.Signal(s.unsaved)
	}
	return s.latest
}

func (s *savable) Unsaved() <-chan struct{} { return s.unsaved }

func (s *savable) EndRound() (latest, rewrite uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = s.latest
	return s.latest, s.rewrite
}

const chunkSize = 64 << 10

// chunks yields the entries written in or after round, in at least one chunk. appendHead writes each chunk's header,
// and is called with the lock held.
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

func (s *savable) fillLocked(chunk, from []byte, round uint64) (filled, next []byte, more bool) {
	for e := range s.table.Since(from, round) {
		if len(chunk) >= chunkSize {
			return chunk, bytes.Clone(e.Key), true
		}
		chunk = appendEntry(chunk, e)
	}
	return chunk, nil, false
}
