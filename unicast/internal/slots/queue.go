package slots

import (
	"cmp"
	"container/list"
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
)

// Waiter is a call's claim to a slot. Its Slot may be used while it is not in line.
type Waiter struct {
	Slot

	need  Need
	entry *list.Element // nil: it is not in line
	ready interface{ Ready() }
	err   error
}

// Err returns why w has left the line without a slot: overload.ErrShed, or the cause given to Withdraw.
func (w *Waiter) Err() error { return w.err }

// Request gives w a slot, or else puts it in line and returns false. Then ready is called once, when w leaves
// the line. It runs under the lock of p and must not block.
func (p *Pool) Request(w *Waiter, need Need, ready interface{ Ready() }) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.topics.get(need.Topic)
	p.serveLocked(t) // the window may have grown
	// A call does not pass the earlier ones of its topic.
	if t.queue.Len() == 0 {
		if k := p.kindForLocked(t, &need); k != none {
			w.Slot = p.takeLocked(t, &need, k)
			return true
		}
		t.entry = p.waiting.PushBack(t)
	}
	*w = Waiter{Slot: Slot{pool: p, topic: t}, need: need, ready: ready}
	w.entry = t.queue.PushBack(w)
	w.wait = t.rule.Enqueue("", time.Now(), overload.Deadline{At: need.Deadline}, func(wait *overload.Wait) { p.shed(w, wait) })
	return false
}

// Withdraw takes w out of its line, unless it has left. cause is that of its context, or nil.
func (w *Waiter) Withdraw(cause error) {
	p := w.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.entry != nil {
		p.withdrawLocked(w, cause)
	}
}

// shed rejects a call at the cutoff of its wait. If the wait is over, w may already belong to another call.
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
	p.serveLocked(t) // the next call may be smaller
}

// Take waits for a slot. It fails with the cause of ctx or with overload.ErrShed. If stop is closed first, it returns
// neither a slot nor an error.
func (p *Pool) Take(ctx context.Context, need Need, stop <-chan struct{}) (Slot, error) {
	if s := p.TryTake(need); s.IsHeld() {
		return s, nil
	}
	w, left := new(Waiter), make(signal)
	if p.Request(w, need, left) {
		return w.Slot, nil
	}
	var cause error
	select {
	case <-left:
		return w.Slot, w.err
	case <-ctx.Done():
		cause = await.Cause(ctx)
	case <-stop:
	}
	w.Withdraw(cause)
	w.Release() // it may have got a slot at the same moment
	return Slot{}, cmp.Or(w.err, cause)
}

// Recheck admits the waiting calls for which there are slots, after the answers of their Path have changed.
func (p *Pool) Recheck() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.topics.byName {
		p.serveLocked(t)
	}
}

type signal chan struct{}

func (s signal) Ready() { close(s) }

// grantLocked passes on the room that freed has left. The topics take turns.
func (p *Pool) grantLocked(freed *Slot) {
	for e := p.waiting.Front(); e != nil; {
		t := e.Value.(*topic)
		e = e.Next()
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
	for t.queue.Len() > 0 {
		if !p.admitFirstLocked(t) {
			return
		}
	}
}

// admitFirstLocked gives a slot to the first call in the line of t that can still finish, if it can have one.
func (p *Pool) admitFirstLocked(t *topic) bool {
	for t.queue.Len() > 0 {
		w := t.first()
		k := p.kindForLocked(t, &w.need)
		if k == none {
			return false
		}
		if w.wait.Start(time.Now()) {
			w.kind, w.size = k, w.need.Size // Withdraw reads w.pool without the lock
			p.countLocked(&w.Slot, 1)
			p.waiting.MoveToBack(t.entry)
			p.leaveLocked(w)
			return true
		}
		w.err = w.wait.Leave(overload.ErrShed)
		p.leaveLocked(w)
	}
	return false
}

func (t *topic) first() *Waiter { return t.queue.Front().Value.(*Waiter) }

// leaveLocked ends the wait of w, which then belongs to its caller again.
func (p *Pool) leaveLocked(w *Waiter) {
	t := w.topic
	t.queue.Remove(w.entry)
	w.entry = nil
	if t.queue.Len() == 0 {
		p.waiting.Remove(t.entry)
	}
	w.ready.Ready()
}
