package pubsub

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// semaphore has as many slots as its capacity.
type semaphore chan struct{}

// acquire takes a slot. It returns false if ctx ends while none is free.
func (s semaphore) acquire(ctx context.Context) bool {
	if s.tryAcquire() {
		return true
	}
	select {
	case s <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

func (s semaphore) release() { <-s }

// wait waits for news, which may be nil, for at most d. It reports whether ctx is still live.
func wait(ctx context.Context, signal <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-signal:
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// newBackoff returns the pauses between the attempts of a call to a peer.
func newBackoff() await.Backoff { return await.Backoff{Min: 15 * time.Millisecond, Max: time.Second} }

// attemptsPerWarning is how many attempts in a row fail before that is logged.
const attemptsPerWarning = 8
