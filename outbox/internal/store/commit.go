package store

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// CommitDelay spaces out the commits that no caller or worker is waiting for, so that the changes of many jobs share
// one disk sync. The first commit after an idle period is not delayed. Only the committing goroutine may use it.
type CommitDelay struct {
	Max   time.Duration
	Until time.Time // when the current delay ends
}

const commitDelayFactor = 16 // the delay, as a multiple of a commit's duration

// Committed starts a new delay after a commit that began at begun and included delayable changes.
func (d *CommitDelay) Committed(begun time.Time) {
	now := time.Now()
	d.Until = now.Add(min(commitDelayFactor*now.Sub(begun), d.Max))
}

// AwaitTime blocks until the time t, or until wake is signaled.
func AwaitTime(t time.Time, wake <-chan struct{}) {
	select {
	case <-wake:
	case <-time.After(time.Until(t)):
	}
}

// Completion is the outcome of an operation that is queued for a group commit. The committing goroutine calls Finish,
// and the goroutine that submitted the operation calls Wait.
type Completion struct {
	Err  error
	Done chan struct{}
}

func (r *Completion) Finish(err error) {
	r.Err = cmp.Or(err, r.Err)
	close(r.Done)
}

// Wait returns the result of the operation. If ctx is done first, it calls withdraw to dequeue the operation and
// returns the context's error, combined with ErrUncertain if withdraw fails.
func (r *Completion) Wait(ctx context.Context, withdraw func() bool) error {
	select {
	case <-r.Done:
	case <-ctx.Done():
		if withdraw() {
			return await.Cause(ctx)
		}
	}
	select {
	case <-r.Done:
		return r.Err
	default:
		return fmt.Errorf("%w: %w", ErrUncertain, await.Cause(ctx))
	}
}
