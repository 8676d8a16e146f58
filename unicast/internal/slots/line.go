package slots

import (
	"container/list"
	"context"
)

// Waiter is a call's claim to a slot. Its Slot may be used while it is not in line.
type Waiter struct {
	Slot

	need  Need
	place *list.Element // nil: it is not in line
	ready interface{ Ready() }
}

// Request gives w a slot, or else puts it in line and returns false. Then ready is called once, when w leaves
// the line. It runs under the lock of p and must not block.
func (p *Pool) Request(w *Waiter, need Need, ready interface{ Ready() }) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.topics.get(need.Topic)
	p.serveLocked(t) // the window may have grown
	// A call does not pass the earlier ones of its topic.
	if t.line.Len() == 0 {
		if k := p.kindForLocked(t, &need); k != none {
			w.Slot = p.takeLocked(t, need.Size, k)
			return true
		}
		t.turn = p.waiting.PushBack(t)
	}
	*w = Waiter{Slot: Slot{pool: p, topic: t}, need: need, ready: ready}
	w.place = t.line.PushBack(w)
	return false
}

// Withdraw takes w out of its line, unless it has left.
func (w *Waiter) Withdraw() {
	p := w.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.place != nil {
		t := w.topic
		p.leaveLocked(w)
		p.serveLocked(t) // the next call may be smaller
	}
}

// Take waits for a slot. It returns none if ctx ends or stop is closed first.
func (p *Pool) Take(ctx context.Context, need Need, stop <-chan struct{}) Slot {
	if s := p.TryTake(need); s.IsHeld() {
		return s
	}
	w, left := new(Waiter), make(signal)
	if p.Request(w, need, left) {
		return w.Slot
	}
	select {
	case <-left:
		return w.Slot
	case <-ctx.Done():
	case <-stop:
	}
	w.Withdraw()
	w.Release() // it may have got a slot at the same moment
	return Slot{}
}

type signal chan struct{}

func (s signal) Ready() { close(s) }

// grantLocked passes on the room that freed has left. The topics take turns.
func (p *Pool) grantLocked(freed *Slot) {
	for turn := p.waiting.Front(); turn != nil; {
		t := turn.Value.(*topic)
		turn = turn.Next()
		if freed.kind == common && !p.hasCommonLocked(&t.first().need) {
			// The freed slot is taken again, or the window has shrunk.
			break
		}
		// The search ends with one call for a spare slot, or each release would look at all topics.
		if p.admitFirstLocked(t) && freed.kind == spare {
			break
		}
	}
	p.serveLocked(freed.topic) // it may be within its share again
}

// serveLocked admits the calls in the line of t for which there are slots.
func (p *Pool) serveLocked(t *topic) {
	for t.line.Len() > 0 {
		if !p.admitFirstLocked(t) {
			return
		}
	}
}

// admitFirstLocked gives a slot to the first call in the line of t, if it can have one.
func (p *Pool) admitFirstLocked(t *topic) bool {
	w := t.first()
	k := p.kindForLocked(t, &w.need)
	if k == none {
		return false
	}
	w.kind, w.size = k, w.need.Size // Withdraw reads w.pool without the lock
	p.countLocked(&w.Slot, 1)
	p.waiting.MoveToBack(t.turn)
	p.leaveLocked(w)
	return true
}

func (t *topic) first() *Waiter { return t.line.Front().Value.(*Waiter) }

// leaveLocked ends the wait of w, which then belongs to its caller again.
func (p *Pool) leaveLocked(w *Waiter) {
	t := w.topic
	t.line.Remove(w.place)
	w.place = nil
	if t.line.Len() == 0 {
		p.waiting.Remove(t.turn)
	}
	w.ready.Ready()
}
