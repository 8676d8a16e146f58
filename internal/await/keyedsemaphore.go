package await

import (
	"context"
	"sync"
)

// KeyedSemaphore limits concurrent operations separately for each key, such as the dials to each peer. Waiters are
// served in order, and an unused key takes no memory. The zero value is ready for concurrent use.
type KeyedSemaphore[K comparable] struct {
	mu     sync.Mutex
	queues map[K]*keyQueue
}

// A keyQueue is discarded when it becomes unused or fails.
type keyQueue struct {
	slots  chan struct{} // one element for each holder
	users  int           // holders and waiters; guarded by KeyedSemaphore.mu
	failed chan struct{} // closed after err is set
	err    error
}

// Acquire waits for a slot of key; limit is the number of slots. If ctx is done first, it returns the cause of ctx.
//
// The caller must call release once. Passing an error to release fails all current waiters for the key with that error,
// and later calls start with a new set of slots.
func (s *KeyedSemaphore[K]) Acquire(ctx context.Context, key K, limit int) (release func(failure error), err error) {
	q := s.enter(key, limit)
	if err := q.acquire(ctx); err != nil {
		s.leave(key, q, nil)
		return nil, err
	}
	return func(failure error) {
		s.leave(key, q, failure)
		<-q.slots
	}, nil
}

func (q *keyQueue) acquire(ctx context.Context) error {
	select {
	case q.slots <- struct{}{}:
		if IsClosed(q.failed) { // a failure also frees a slot, so select may have chosen either case
			<-q.slots
			return q.err
		}
		return nil
	case <-q.failed:
		return q.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *KeyedSemaphore[K]) enter(key K, limit int) *keyQueue {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queues == nil {
		s.queues = make(map[K]*keyQueue)
	}
	q := s.queues[key]
	if q == nil {
		q = &keyQueue{slots: make(chan struct{}, limit), failed: make(chan struct{})}
		s.queues[key] = q
	}
	q.users++
	return q
}

func (s *KeyedSemaphore[K]) leave(key K, q *keyQueue, failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q.users--
	switch {
	case q.err != nil:
	// An earlier failure has removed the queue, and the key may have a new one.
	case failure != nil:
		q.err = failure
		close(q.failed)
		delete(s.queues, key)
	case q.users == 0:
		delete(s.queues, key)
	}
}
