package trust

import (
	"context"
	"sync"
	"time"
)

// A node that starts or wakes greets several members at once, and each would send it the same changes. So one greeting
// leads, and the others ask the members to withhold a large change. They are repeated once the leader has finished.

// maxDuplicate is the size of a change, in bytes, beyond which repeating a greeting costs less than receiving it twice.
const maxDuplicate = 8 << 10

// lead is held by the greeting that accepts large changes.
type lead struct {
	mu   sync.Mutex
	done chan struct{} // nil while no greeting leads
}

// take makes the caller the leader until it calls release. If there is a leader already, take returns a channel that is
// closed when that has finished.
func (l *lead) take() (leaderDone <-chan struct{}, release func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.done != nil {
		return l.done, func() {}
	}
	l.done = make(chan struct{})
	return nil, sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		close(l.done)
		l.done = nil
	})
}

// awaitLeader has a time limit, because the leader's peer may be a revoked node that stalls.
func (k *Manager) awaitLeader(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(k.cfg.Timeout):
	case <-ctx.Done():
	}
}

// changeSize returns about how many bytes the editions of an update have.
func (u update) changeSize() (size int) {
	if u.Delta != nil {
		size = len(u.Delta.Entries)
	}
	for _, e := range u.Editions {
		size += len(e.Charter)
	}
	return size
}
