package slots

import (
	"cmp"
	"container/list"
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
)

// A Waiter is a call's request for a slot. Its Slot must not be used while the Waiter is queued.
type Waiter struct {
	Slot

	entry *list.Element // nil unless the Waiter is queued
	ready interface{ Ready() }
	err   error
}

// Err returns why w left the queue without a slot: overload.ErrShed, or the cause passed to Withdraw.
func (w *Waiter) Err() error { return w.err }

// Request gives w a slot and returns true, or queues it and returns false. In the latter case, ready is called once,
// when w leaves the queue. It runs with the lock of p held and must not block.
func (p *Pool) Request(w *Waiter, need Need, ready interface{ Ready() }) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	*w = Waiter{pool: p, need: need, ready: ready}
	if p.tryTakeLocked(&w.Slot) {
		return true
	}
	p.enqueueLocked(w)
	return false
}

// tryTakeLocked makes s, whose need is set, a held slot if its call need not wait.
func (p *Pool) tryTakeLocked(s *Slot) bool {
	t := p.topics.get(s.need.Topic)
	s.topic = t
	p.serveLocked(t) // the window may have grown
	if t.queue.Len() > 0 {
		return false // a call must not overtake earlier calls on its topic
	}
	if k := p.kindForLocked(t, &s.need); k != none {
		p.takeLocked(s, k)
	}
	return s.IsHeld()
}

func (p *Pool) enqueueLocked(w *Waiter) {
	t, now := w.topic, time.Now()
	if t.queue.Len() == 0 {
		t.entry = p.waiting.PushBack(t)
	}
	w.entry = t.queue.PushBack(w)
	w.need.timeout = w.need.Deadline.Sub(now)
	w.wait = p.rule.Enqueue(t.name, now, overload.Deadline{At: w.need.Deadline}, func(wait *overload.Wait) { p.shed(w, wait) })
}

// Withdraw removes w from its queue if it is still there. cause is the cause of the call's context, or nil.
func (w *Waiter) Withdraw(cause error) {
	p := w.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.entry != nil {
		p.withdrawLocked(w, cause)
	}
}

// shed is called when a call has waited too long. It checks wait first, because w may already have been reused for
// another call.
func (p *Pool) shed(w *Waiter, wait *overload.Wait) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if wait.IsWaiting() {
		p.withdrawLocked(w, overload.ErrShed)
	}
}

func (p *Pool) withdrawLocked(w *Waiter, cause error) {
	t := w.topic
	w.err = w.wait.Leave(cause)
	p.leaveLocked(w)
	p.serveLocked(t) // the next call may be small enough to fit
}

// Take waits for a slot. It fails with the cause of ctx or with overload.ErrShed. If stop is closed first, it returns
// neither a slot nor an error.
func (p *Pool) Take(ctx context.Context, need Need, stop <-chan struct{}) (Slot, error) {
	s := Slot{pool: p, need: need}
	p.mu.Lock()
	if p.tryTakeLocked(&s) {
		p.mu.Unlock()
		return s, nil
	}
	left := make(signal)
	w := &Waiter{Slot: s, ready: left}
	p.enqueueLocked(w)
	p.mu.Unlock()

	var cause error
	select {
	case <-left:
		return w.Slot, w.err
	case <-ctx.Done():
		cause = await.Cause(ctx)
	case <-stop:
	}
	w.Withdraw(cause)
	w.Release() // a slot may have been granted concurrently
	return Slot{}, cmp.Or(w.err, cause)
}

type signal chan struct{}

func (s signal) Ready() { close(s) }

// grantLocked gives the capacity of a released slot to waiting calls, taking the topics round-robin.
func (p *Pool) grantLocked(freed *Slot) {
	for e := p.waiting.Front(); e != nil; {
		t := e.Value.(*topic)
		e = e.Next()
		need := t.first().need
		if freed.kind != spare && !p.hasCommonLocked(&need) {
			// The freed slot has been taken again, or the window has shrunk.
			break
		}
		// Stop once the freed capacity is used, so that a release need not scan all topics.
		isAdmitted := p.admitFirstLocked(t)
		if isAdmitted && freed.kind == spare || need.Bulk == freed.need.Bulk && !p.fitsConnectionLocked(&need) {
			break
		}
	}
	p.serveLocked(freed.topic) // the topic may be within its share again
}

func (p *Pool) serveLocked(t *topic) {
	for t.queue.Len() > 0 {
		if !p.admitFirstLocked(t) {
			return
		}
	}
}

// admitFirstLocked gives a slot to the first waiting call of t that can still finish in time, and reports whether it
// did.
func (p *Pool) admitFirstLocked(t *topic) bool {
	for t.queue.Len() > 0 {
		w := t.first()
		k := p.kindForLocked(t, &w.need)
		if k == none {
			return false
		}
		now := time.Now()
		if p.isHopelessLocked(w, k, now) {
			w.wait.ShedElsewhere(now)
		} else if w.wait.Start(now) {
			p.takeLocked(&w.Slot, k)
			p.waiting.MoveToBack(t.entry)
			p.leaveLocked(w)
			return true
		}
		w.err = w.wait.Leave(overload.ErrShed)
		p.leaveLocked(w)
	}
	return false
}

func (p *Pool) isHopelessLocked(w *Waiter, k kind, now time.Time) bool {
	if !p.followsDelay(&w.need) {
		return false
	}
	left, timeout := w.need.Deadline.Sub(now), w.need.timeout
	return w.topic.limit.isHopeless(left, timeout) || k == common && p.connectionOf(&w.need).limit.isHopeless(left, timeout)
}

func (t *topic) first() *Waiter { return t.queue.Front().Value.(*Waiter) }

// leaveLocked removes w from its queue and notifies its caller, who may then reuse w.
func (p *Pool) leaveLocked(w *Waiter) {
	t := w.topic
	t.queue.Remove(w.entry)
	w.entry = nil
	if t.queue.Len() == 0 {
		p.waiting.Remove(t.entry)
	}
	w.ready.Ready()
}
