package netconn

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A fifoLock gives goroutines exclusive use of one direction of a Conn, in order of arrival. Unlike a mutex, it lets a
// waiter give up. A channel would too, but slows small writes by several percent. The zero value is unlocked.
type fifoLock struct {
	state atomic.Int32 // changes to or from lockContended only under mu

	mu      sync.Mutex
	waiting []chan struct{} // one per waiting call; closed to hand over the lock
}

const (
	lockFree = iota
	lockTaken
	lockContended // locked, and release must check waiting
)

func (t *fifoLock) tryTake() bool { return t.state.CompareAndSwap(lockFree, lockTaken) }

// take waits for the lock. It returns false if stop or due fires first. Either may be nil.
func (t *fifoLock) take(stop <-chan struct{}, due <-chan time.Time) bool {
	granted := t.enqueue()
	select {
	case <-granted:
		return true
	case <-stop:
	case <-due:
	}
	return !t.dequeue(granted) // the lock may have been granted in the meantime
}

func (t *fifoLock) enqueue() chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	granted := make(chan struct{})
	for { // the lock may be released and retaken between any two steps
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

// dequeue cancels a wait. It returns false if the lock has already been granted.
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
