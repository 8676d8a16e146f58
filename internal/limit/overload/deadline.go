package overload

import (
	"context"
	"time"
)

// Bounds on the time that a receiver allows for scheduling delays.
const (
	minJitter = 2 * time.Millisecond
	maxJitter = 50 * time.Millisecond
)

// Deadline is the time at which a caller gives up. The zero value marks work that is never shed, such as a stored job.
type Deadline struct {
	At time.Time

	// Margin is how long before At a reply must be sent. A rejection that arrives too late leaves the outcome
	// unknown.
	Margin time.Duration
}

// Remote returns the Deadline of a received call. The margin covers a whole round trip, because the receiver counts
// the call's timeout from its arrival.
func Remote(at time.Time, roundTrip time.Duration) Deadline {
	return Deadline{At: at, Margin: roundTrip + min(max(time.Until(at)/64, minJitter), maxJitter)}
}

// ContextKey is the key under which the context of a handler provides the Deadline of its caller.
type ContextKey struct{}

// DeadlineOf returns the Deadline of the caller that is waiting for the handler with this context. It does not use
// the context's own deadline, because that may be the time limit of a stored job.
func DeadlineOf(ctx context.Context) Deadline {
	deadline, _ := ctx.Value(ContextKey{}).(Deadline)
	if own, ok := ctx.Deadline(); !ok || own.After(deadline.At) {
		return Deadline{} // the handler has detached this work from its caller
	}
	return deadline
}
