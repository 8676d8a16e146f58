package netconn

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// fifoLock gives one goroutine at a time a direction of a Conn, in the order of their arrival. Unlike with a mutex, the
// wait can be given up. A channel would do that too, but slows small writes by several percent.
// The zero value is free.
type fifoLock struct {
	state atomic.Int32 // it becomes or stops being lockContended only under mu

	mu      sync.Mutex
	waiting []chan struct{} // one for each call that waits; closed to hand the turn over
}

const (
	lockFree = iota
	lockTaken
	lockContended // taken, and release has to look at waiting
)

// tryTake takes the turn if it is free.
func (t *fifoLock) tryTake() bool { return t.state.CompareAndSwap(lockFree, lockTaken) }

// take waits for the turn. It reports false if stop or due comes first. Either may be nil.
func (t *fifoLock) take(stop <-chan struct{}, due <-chan time.Time) bool {
	granted := t.enqueue()
	select {
	case <-granted:
		return true
	case <-stop:
	case <-due:
	}
	return !t.dequeue(granted) // it may have been granted meanwhile
}

// enqueue returns a channel that is closed when the caller has the turn.
func (t *fifoLock) enqueue() chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	granted := make(chan struct{})
	for { // the holder may release, and another goroutine take, between any two steps
		if t.tryTake() {
			close(granted)
			return granted
		}
		if t.state.CompareAndSwap(lockTaken, lockContended) || t.state.Load() == lockContended {
			t.waiting = append(t.waiting, granted)
			return granted
		}
	}
}

// dequeue reports false if the wait is over already.
func (t *fifoLock) dequeue(granted chan struct{}) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.waiting, granted)
	if i < 0 {
		return false
	}
	t.waiting = slices.Delete(t.waiting, i, i+1)
	return true
}

// release hands the turn to the call that has waited longest, or frees it.
func (t *fifoLock) release() {
	if t.state.CompareAndSwap(lockTaken, lockFree) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 {
		t.state.Store(lockFree)
		return
	}
	close(t.waiting[0])
	t.waiting = slices.Delete(t.waiting, 0, 1)
}
