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
	until time.Time
}

const commitDelayFactor = 16 // times the length of a commit

// Committed notes the end of a commit with such changes.
func (d *CommitDelay) Committed(begun time.Time) {
	now := time.Now()
	d.until = now.Add(min(commitDelayFactor*now.Sub(begun), d.Max))
}

func (d *CommitDelay) HasElapsed() bool { return !time.Now().Before(d.until) }

// Await waits until the next such commit is due, or for wake.
func (d *CommitDelay) Await(wake <-chan struct{}) {
	select {
	case <-wake:
	case <-time.After(time.Until(d.until)):
	}
}

// Completion is the outcome of an operation that is queued for a group commit. The committing goroutine calls Finish,
// and the goroutine that submitted the operation calls Wait.
type Completion struct {
	Err  error
	Done chan struct{} // closed when Err is set
}

// Finish ends the work. An error of its commit replaces its own.
func (r *Completion) Finish(err error) {
	r.Err = cmp.Or(err, r.Err)
	close(r.Done)
}

// Wait returns the result, or the error of ctx. That comes with ErrUncertain unless withdraw
// has taken the work out of its queue.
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
