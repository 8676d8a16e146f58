package broadcast

import (
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// A key identifies a message. It includes the sender's name, so that a node in a secured cluster cannot suppress
// another's messages by reusing their IDs.
type key struct {
	from string
	id   codec.ID
}

func keyOf(env *wirefmt.Envelope) key { return key{env.From, env.ID} }

// A window remembers the last size messages, with a value for each. When it is full, it evicts the oldest. It is not
// safe for concurrent use.
type window[V any] struct {
	vals  map[key]V
	order []key // ring buffer; once it is full, the oldest key is at next
	next  int
	size  int
}

func newWindow[V any](size int) window[V] {
	return window[V]{vals: make(map[key]V), size: size}
}

func (w *window[V]) get(k key) (V, bool) {
	v, ok := w.vals[k]
	return v, ok
}

// put adds k, which must not be in the window.
func (w *window[V]) put(k key, v V) {
	if len(w.order) < w.size {
		w.order = append(w.order, k)
	} else {
		delete(w.vals, w.order[w.next])
		w.order[w.next] = k
		w.next = (w.next + 1) % w.size
	}
	w.vals[k] = v
}

// forget removes k. Its slot in the ring remains, so if k is added again, it may be evicted early.
func (w *window[V]) forget(k key) { delete(w.vals, k) }
