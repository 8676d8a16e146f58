// Package lru provides bounded maps that evict their least recently used keys.
package lru

import (
	"iter"
	"sync"
)

// Map approximates an LRU cache with two generations. Used keys go into the young generation, which replaces the old
// generation when it reaches size keys. A Map therefore holds at least the last size keys that were used, and at most
// twice as many.
//
// The zero value is empty. Every call must pass the same size. A Map is not safe for concurrent use.
type Map[K comparable, V any] struct {
	young, old map[K]V
}

func (r *Map[K, V]) Get(key K, size int) (V, bool) {
	if v, ok := r.young[key]; ok {
		return v, true
	}
	v, ok := r.old[key]
	if ok {
		r.Put(key, v, size)
	}
	return v, ok
}

// All yields all entries. A key that is in both generations appears twice, with its current value first.
func (r *Map[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, generation := range []map[K]V{r.young, r.old} {
			for key, v := range generation {
				if !yield(key, v) {
					return
				}
			}
		}
	}
}

func (r *Map[K, V]) Put(key K, v V, size int) {
	if len(r.young) >= size {
		r.young, r.old = nil, r.young
	}
	if r.young == nil {
		r.young = make(map[K]V)
	}
	r.young[key] = v
}

// Peek returns the value of key without marking it as used.
func (r *Map[K, V]) Peek(key K) (V, bool) {
	if v, ok := r.young[key]; ok {
		return v, true
	}
	v, ok := r.old[key]
	return v, ok
}

// SyncMap is a [Map] that is safe for concurrent use. Reads of recently used keys do not block each other.
type SyncMap[K comparable, V any] struct {
	mu sync.RWMutex
	m  Map[K, V]
}

func (s *SyncMap[K, V]) Get(key K, size int) (V, bool) {
	s.mu.RLock()
	v, isYoung := s.m.young[key]
	s.mu.RUnlock()
	if isYoung {
		return v, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.m.Get(key, size)
}

func (s *SyncMap[K, V]) Put(key K, v V, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.m.Put(key, v, size)
}

func (s *SyncMap[K, V]) Len() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.m.young) + len(s.m.old)
}
