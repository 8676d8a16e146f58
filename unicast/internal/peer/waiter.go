package peer

import "container/list"

// Waiter is a call's claim to a slot, for which no goroutine waits. The zero value has none.
type Waiter struct {
	link    *Link
	class   Class
	hasSlot bool
	place   *list.Element // nil: it is not in line
	ready   interface{ Ready() }
}

// RequestSlot takes a slot for a call of size bytes, or else puts w in line with the callers of TakeSlot and returns
// false. Then ready is called once, when w leaves the line. It runs under the line's lock and must not block.
func (l *Link) RequestSlot(w *Waiter, class Class, size int, ready interface{ Ready() }) bool {
	*w = Waiter{link: l, class: class, ready: ready}
	if l.tryTakeSlot(class, size) {
		w.hasSlot = true
		return true
	}
	s := &l.slots[class]
	s.mu.Lock()
	defer s.mu.Unlock()
	w.place = s.line.PushBack(w)
	s.waiting.Add(1)
	s.grant(l) // a slot may have become free before the call was in line
	return false
}

// Withdraw takes w out of the line, unless it has left.
func (w *Waiter) Withdraw() {
	s := &w.link.slots[w.class]
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.place != nil {
		s.line.Remove(w.place)
		s.waiting.Add(-1)
		w.leave(false)
	}
}

// leave ends the wait of w, which is out of the line. The line's lock is held.
func (w *Waiter) leave(hasSlot bool) {
	w.place, w.hasSlot = nil, hasSlot
	w.ready.Ready()
}

// HasSlot reports whether w, which is not in line, has a slot.
func (w *Waiter) HasSlot() bool { return w.hasSlot }

// Release frees the slot of w, if it has one. w is not in line.
func (w *Waiter) Release() {
	if w.hasSlot {
		w.hasSlot = false
		w.link.ReleaseSlot(w.class)
	}
}
