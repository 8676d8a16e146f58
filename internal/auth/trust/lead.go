package trust

import (
	"context"
	"sync"
	"time"
)

// A node that starts or resumes greets several members concurrently, and each would send it the same changes. To avoid
// that, one greeting is the leader. The other greetings ask known members to withhold a large change, and are then
// repeated after waiting for the leader.

// maxDuplicate is the size in bytes above which a change is withheld from all greetings but the leader.
const maxDuplicate = 8 << 10

type lead struct {
	mu   sync.Mutex
	done chan struct{} // nil while there is no leader
}

// take makes the caller the leader until it calls release. If there already is a leader, take returns a channel that
// is closed when the leader finishes.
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

// awaitLeader waits for the leader to finish. It has a time limit, because the leader's peer may be a revoked node
// that stalls.
func (k *Manager) awaitLeader(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(k.cfg.Timeout):
	case <-ctx.Done():
	}
}

func (u update) changeSize() (size int) {
	if u.Delta != nil {
		size = len(u.Delta.Entries)
	}
	for _, e := range u.Editions {
		size += len(e.Charter)
	}
	return size
}
