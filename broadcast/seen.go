package broadcast

import "github.com/parley-mesh/parley/codec"

// A key identifies a message. It includes the sender's name, so that a node in a secured cluster cannot suppress
// another's messages by reusing their IDs.
type key struct {
	from string
	id   codec.ID
}

func keyOf(env *codec.Envelope) key { return key{env.From, env.ID} }

// A window remembers the last size messages, with a value for each. When it is full, it evicts the oldest. It is not
// safe for concurrent use.
type window[V any] struct {
	vals   map[key]V
	order  []key // ring buffer; once it is full, the oldest key is at next
	next   int
	size   int
	floors map[string]codec.ID // by sender, the evicted ID with the highest sequence number
}

func newWindow[V any](size int) window[V] {
	return window[V]{vals: make(map[key]V), size: size, floors: make(map[string]codec.ID)}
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
		old := w.order[w.next]
		delete(w.vals, old)
		if len(w.floors) > w.size { // unverified sender names could grow the map without limit
			clear(w.floors)
		}
		if old.id.Seq() > w.floors[old.from].Seq() {
			w.floors[old.from] = old.id
		}
		w.order[w.next] = k
		w.next = (w.next + 1) % w.size
	}
	w.vals[k] = v
}

// isOld reports whether k may have been evicted, because it is no newer than an evicted message from its sender.
func (w *window[V]) isOld(k key) bool { return k.id.Seq() <= w.floors[k.from].Seq() }

func (w *window[V]) update(k key, v V) {
	if _, ok := w.vals[k]; ok {
		w.vals[k] = v
	}
}

// forget removes k. Its slot in the ring remains, so if k is added again, it may be evicted early.
func (w *window[V]) forget(k key) { delete(w.vals, k) }

// gossipIDs remembers best-effort messages, each with its latest carrier. It is not safe for concurrent use.
//
// Once a message is evicted, all earlier messages from its sender are rejected. Gossip and state exchanges can overtake
// messages that are still waiting to be sent directly. Their messages therefore have a separate window, from which a
// burst of direct messages evicts nothing.
type gossipIDs struct {
	inOrder, outOfOrder window[uint64]
}

func newGossipIDs() gossipIDs {
	return gossipIDs{inOrder: newWindow[uint64](8 * rememberedIDs), outOfOrder: newWindow[uint64](2 * rememberedIDs)}
}

func (h *gossipIDs) get(k key) (carrier uint64, ok bool) {
	if carrier, ok = h.inOrder.get(k); ok {
		return carrier, true
	}
	return h.outOfOrder.get(k)
}

func (h *gossipIDs) put(k key, by route) {
	if by.isInOrder {
		h.inOrder.put(k, by.carrier)
	} else {
		h.outOfOrder.put(k, by.carrier)
	}
}

func (h *gossipIDs) update(k key, carrier uint64) {
	h.inOrder.update(k, carrier)
	h.outOfOrder.update(k, carrier)
}

// isOld reports whether k may have been evicted. If comparesClocks is false, only messages of the same instance are
// compared, so that a sender can restart with an earlier clock.
func (h *gossipIDs) isOld(k key, comparesClocks bool) bool {
	for _, w := range []*window[uint64]{&h.inOrder, &h.outOfOrder} {
		if w.isOld(k) && (comparesClocks || w.floors[k.from].Instance() == k.id.Instance()) {
			return true
		}
	}
	return false
}
