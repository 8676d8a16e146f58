package pubsub

import (
	"bytes"
	"math/bits"
	"sync"
)

// A pooledBuffer is a reusable buffer for a batch or for the bodies of a run. A subscription without Borrow copies
// each body out of it.
type pooledBuffer struct{ buf []byte }

// minPooled is the size below which an allocation is as cheap as a pooled buffer.
const minPooled = 512

var bufferPools [4 * 32]sync.Pool

// bufferClass returns the size class for n bytes. It rounds up by at most 25%, because unused capacity counts against
// the queue limits.
func bufferClass(n int) (class, size int) {
	shift := bits.Len(uint(n-1)) - 3
	quarters := (n-1)>>shift + 1 // 5 to 8
	return 4*shift + quarters - 5, quarters << shift
}

func getBuffer(n int) *pooledBuffer {
	class, size := bufferClass(max(n, minPooled))
	if b, ok := bufferPools[class].Get().(*pooledBuffer); ok {
		return b
	}
	return &pooledBuffer{buf: make([]byte, 0, size)}
}

func (b *pooledBuffer) release() {
	class, _ := bufferClass(cap(b.buf))
	b.buf = b.buf[:0]
	bufferPools[class].Put(b)
}

// runOverhead is the approximate size of a run in bytes, excluding its head and bodies.
const runOverhead = 128

func (r *run) cost() int { return runOverhead + r.Size() + cap(r.Bodies) }

// maxCost returns an upper bound for the cost of r after copyFor, which rounds the capacity up.
func (r *run) maxCost() int { return runOverhead + r.Size() + len(r.Bodies)*3/2 + 16 }

// shareLocked queues r for subs, each of which must call r.finish. x.mu is held.
func (x *subscriber) shareLocked(r *run, subs []*Subscription) {
	if len(subs) == 0 {
		return
	}
	r.copyFor(subs)
	r.memory = x.memory
	r.holders.Store(int32(len(subs)))
	for !x.memory.Take(r.cost()) {
		// Drop queued messages to free memory. If all queues are empty, running handlers are using the memory, so
		// exceed the budget.
		if !x.shrinkFullestLocked() {
			x.memory.Force(r.cost())
			break
		}
	}
	for _, s := range subs {
		s.push(r)
	}
}

// shrinkFullestLocked drops an eighth of the largest queue, so that the slowest subscription is the one to lose
// messages when memory runs out. It returns false if all queues are empty. x.mu is held.
func (x *subscriber) shrinkFullestLocked() bool {
	s, bytes := x.fullestLocked()
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shrinkLocked(bytes * 7 / 8)
	return true
}

// fullestLocked returns the subscription with the most queued bytes, or nil if all queues are empty. x.mu is held.
func (x *subscriber) fullestLocked() (fullest *Subscription, bytes int) {
	for _, e := range x.entries {
		for _, s := range e.subs {
			s.mu.Lock()
			if s.bytes > bytes {
				fullest, bytes = s, s.bytes
			}
			s.mu.Unlock()
		}
	}
	return fullest, bytes
}

func (r *run) copyFor(subs []*Subscription) {
	switch {
	case len(r.Bodies) == 0:
		r.Bodies = nil
	case r.suitsPool(subs):
		r.buffer = getBuffer(len(r.Bodies))
		r.Bodies = append(r.buffer.buf, r.Bodies...)
	default:
		r.Bodies = bytes.Clone(r.Bodies)
	}
}

// suitsPool reports whether the bodies of r should be stored in a pooled buffer instead of a newly allocated one.
// Pooling is cheaper if all of subs use Borrow. It also pays off if r has several large bodies and only one
// subscription must copy them, because that copying overlaps with reading the next batch.
func (r *run) suitsPool(subs []*Subscription) bool {
	owners := 0
	for _, s := range subs {
		if !s.borrows {
			owners++
		}
	}
	return owners == 0 && len(r.Bodies) >= minPooled || owners == 1 && r.Count > 1 && len(r.Bodies)/r.Count >= minPooled
}

// finish releases one subscription's reference to r, and records that subscription's result.
func (r *run) finish(err error) {
	if r.holders.Add(-1) == 0 {
		r.memory.Release(r.cost())
		if r.buffer != nil {
			r.buffer.release()
		}
	}
	if r.result != nil {
		r.result.finish(err)
	}
}
