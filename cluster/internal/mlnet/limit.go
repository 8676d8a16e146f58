package mlnet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// timeLimit is an extensible deadline.
type timeLimit struct {
	trips int
	least time.Duration

	mu    sync.Mutex
	begun time.Time
	timer *time.Timer
	limit time.Duration // measured from begun
	trip  time.Duration // round-trip time of the latest stream
}

type limitKey struct{}

// ErrNoAnswer is wrapped by the cause of a WithRoundTripTimeout context that has timed out.
var ErrNoAnswer = errors.New("no response")

// WithRoundTripTimeout returns a context that expires after limit. If a stream dialed with the context has a long
// round-trip time, the timeout is extended to the given number of round trips.
func WithRoundTripTimeout(ctx context.Context, limit time.Duration, trips int) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	l := &timeLimit{trips: trips, least: limit, begun: time.Now(), limit: limit}
	l.timer = time.AfterFunc(limit, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		cancel(fmt.Errorf("%w within %v", ErrNoAnswer, l.limit.Round(100*time.Millisecond)))
	})
	return context.WithValue(ctx, limitKey{}, l), func() {
		l.timer.Stop()
		cancel(nil)
	}
}

// ExtendDeadline makes a WithRoundTripTimeout context last at least d from now. Call it when the work makes progress.
func ExtendDeadline(ctx context.Context, d time.Duration) {
	if l, ok := ctx.Value(limitKey{}).(*timeLimit); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.raiseLocked(time.Since(l.begun) + d)
	}
}

// Restart gives a WithRoundTripTimeout context its full timeout again, after a step that should not count against it.
func Restart(ctx context.Context) {
	if l, ok := ctx.Value(limitKey{}).(*timeLimit); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		left := l.limit - time.Since(l.begun)
		l.begun, l.limit = time.Now(), left
		l.raiseLocked(l.least)
	}
}

// RoundTripOf returns the round-trip time of the latest stream dialed with a WithRoundTripTimeout context, or 0.
func RoundTripOf(ctx context.Context) time.Duration {
	l, ok := ctx.Value(limitKey{}).(*timeLimit)
	if !ok {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.trip
}

func (l *timeLimit) fitTrips(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trip = min(took, maxRoundTrip)
	l.raiseLocked((time.Duration(l.trips) * min(took, maxRoundTrip)).Round(100 * time.Millisecond))
}

// raiseLocked requires l.mu.
func (l *timeLimit) raiseLocked(limit time.Duration) {
	if limit > l.limit {
		l.limit = limit
		l.timer.Reset(limit - time.Since(l.begun))
	}
}
