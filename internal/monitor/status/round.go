package status

import (
	"context"
	"net"
	"time"
)

// Maximum ages of a cached check result: freshRound for a query with Fresh, and staleRound for others.
const (
	freshRound = time.Second
	staleRound = 10 * time.Second
)

// A round is one run of a network check. All queries that arrive while it is running or recent share its result.
type round[T any] struct {
	done   chan struct{} // closed when the fields below are set
	ended  time.Time
	result T
}

func (r *round[T]) olderThan(age time.Duration) bool {
	select {
	case <-r.done:
		return time.Since(r.ended) >= age
	default:
		return false
	}
}

// recentRound returns the cached round in *latest, or starts a new run of check if that round is older than stale. If
// fresh is set or the membership has changed, the limit is freshRound instead. It returns nil if r is closed.
func recentRound[T any](r *Reporter, latest **round[T], fresh bool, stale time.Duration, check func() T) *round[T] {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return nil
	}
	if last := *latest; last != nil {
		changed := len(r.events) > 0 && last.olderThan(time.Since(r.events[len(r.events)-1].Time))
		if fresh || changed {
			stale = freshRound
		}
		if !last.olderThan(stale) {
			return last
		}
	}
	next := &round[T]{done: make(chan struct{})}
	*latest = next
	r.wg.Go(func() {
		defer close(next.done)
		next.result = check()
		next.ended = time.Now()
	})
	return next
}

// wait returns the result, which all callers share.
func (r *round[T]) wait(ctx context.Context) (result T, err error) {
	if r == nil {
		return result, net.ErrClosed
	}
	select {
	case <-r.done:
		return r.result, nil
	case <-ctx.Done():
		return result, context.Cause(ctx)
	}
}
