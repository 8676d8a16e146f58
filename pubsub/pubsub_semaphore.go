package pubsub

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

type semaphore chan struct{}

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

// wait blocks for up to d, or until signal fires or ctx is done. signal may be nil. It returns false if ctx is done.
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

func newBackoff() await.Backoff { return await.Backoff{Min: 15 * time.Millisecond, Max: time.Second} }

const attemptsPerWarning = 8
