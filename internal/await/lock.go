package await

import "sync/atomic"

// Mutex is a lock whose holder may wait for a timer, the network or a handler. The zero value is unlocked.
//
// The clock of a testing/synctest bubble stands still while a goroutine waits for a sync.Mutex, so such a
// holder would never go on. The waiters of this lock wait on a channel, which lets the clock advance.
// It is not fair, and not for hot paths.
type Mutex struct {
	held     atomic.Bool
	released Notifier
}

// Lock waits until the caller holds m.
func (m *Mutex) Lock() {
	for !m.held.CompareAndSwap(false, true) {
		released := m.released.Next()
		if m.held.Load() { // an Unlock before Next has notified nobody
			<-released
		}
	}
}

// Unlock releases m.
func (m *Mutex) Unlock() {
	m.held.Store(false)
	m.released.Notify()
}

// Once is a sync.Once whose function may wait as the holder of a [Mutex] may.
type Once struct {
	mu   Mutex
	done bool
}

// Do calls f if this is the first call. Other calls wait until f has returned.
func (o *Once) Do(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.done {
		o.done = true
		f()
	}
}
