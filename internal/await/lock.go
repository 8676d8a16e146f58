package await

import "sync/atomic"

// Mutex is a lock whose holder may wait for a timer, the network or a handler. The zero value is unlocked.
//
// A sync.Mutex would deadlock such a holder under testing/synctest, whose clock stops while a goroutine waits for the
// lock. This Mutex waits on a channel instead, which lets the clock advance. It is not fair, and is not meant for hot
// paths.
type Mutex struct {
	held     atomic.Bool
	released Notifier
}

func (m *Mutex) Lock() {
	for !m.held.CompareAndSwap(false, true) {
		released := m.released.Next()
		if m.held.Load() { // check again, because an Unlock before Next would not close the channel
			<-released
		}
	}
}

func (m *Mutex) Unlock() {
	m.held.Store(false)
	m.released.Notify()
}

// Once is like sync.Once, but is built on [Mutex], so its function may wait for simulated time.
type Once struct {
	mu   Mutex
	done bool
}

func (o *Once) Do(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.done {
		o.done = true
		f()
	}
}
