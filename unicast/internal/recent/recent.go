// Package recent has a map that forgets its least recently used keys.
package recent

import "iter"

// Map is a map of the keys used last: at least size of them and fewer than
// twice as many. It has two generations. What is used goes to the young one;
// when that is full it becomes the old one, and what was old is forgotten.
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

// All yields what is known, some of it twice.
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
