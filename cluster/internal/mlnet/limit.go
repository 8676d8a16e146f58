package mlnet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// timeLimit is a deadline that can be extended. WithRoundTripTimeout stores one in its context, and cancels that when it passes.
type timeLimit struct {
	trips int
	least time.Duration

	mu    sync.Mutex
	begun time.Time
	timer *time.Timer
	limit time.Duration // from begun on
	trip  time.Duration // of the latest stream
}

type limitKey struct{}

// ErrNoAnswer is in the cause of such a context when its time is up.
var ErrNoAnswer = errors.New("no response")

// WithRoundTripTimeout returns a context that ends after limit, or after so many round trips of a stream that it has
// dialed, whichever is later. Its cause says so.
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

// ExtendDeadline lets a context of WithRoundTripTimeout last for at least d from now on. It is for work that progresses.
func ExtendDeadline(ctx context.Context, d time.Duration) {
	if l, ok := ctx.Value(limitKey{}).(*timeLimit); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.raiseLocked(time.Since(l.begun) + d)
	}
}

// Restart gives a context of WithRoundTripTimeout its whole time again, after a step that does not count.
func Restart(ctx context.Context) {
	if l, ok := ctx.Value(limitKey{}).(*timeLimit); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		left := l.limit - time.Since(l.begun)
		l.begun, l.limit = time.Now(), left
		l.raiseLocked(l.least)
	}
}

// RoundTripOf returns the round trip of the latest stream that a context of WithRoundTripTimeout has dialed, or 0.
func RoundTripOf(ctx context.Context) time.Duration {
	l, ok := ctx.Value(limitKey{}).(*timeLimit)
	if !ok {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.trip
}

// fitTrips takes the round trip of a stream.
func (l *timeLimit) fitTrips(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trip = min(took, maxRoundTrip)
	l.raiseLocked((time.Duration(l.trips) * min(took, maxRoundTrip)).Round(100 * time.Millisecond))
}

// raiseLocked never shortens the time. l.mu is held.
func (l *timeLimit) raiseLocked(limit time.Duration) {
	if limit > l.limit {
		l.limit = limit
		l.timer.Reset(limit - time.Since(l.begun))
	}
}
