// Package await provides the synchronization primitives that all layers share: change notifications, backoff,
// semaphores, task groups, and locks that work in the simulated time of testing/synctest.
package await

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// Notifier wakes all goroutines that wait for a change. The zero value is ready to use.
type Notifier struct{ next atomic.Pointer[chan struct{}] }

// Next returns a channel that the next Notify closes.
func (n *Notifier) Next() <-chan struct{} {
	for {
		if next := n.next.Load(); next != nil {
			return *next
		}
		n.next.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Notify announces a change. Without waiters it costs one atomic load.
func (n *Notifier) Notify() {
	if next := n.next.Load(); next != nil && n.next.CompareAndSwap(next, nil) {
		close(*next)
	}
}

// Await waits until ok returns true. It returns false if a stop channel is closed first. The caller must hold mu, which
// guards the condition. Await unlocks mu while it waits.
func (n *Notifier) Await(mu *sync.Mutex, stop1, stop2 <-chan struct{}, ok func() bool) bool {
	for notified := true; !ok(); {
		if !notified {
			return false
		}
		next := n.Next()
		mu.Unlock()
		notified = false
		select {
		case <-next:
			notified = true
		case <-stop1:
		case <-stop2:
		}
		mu.Lock()
	}
	return true
}

// Backoff computes exponential retry delays. The delay doubles from Min to Max, and jitter shortens it by up to a
// quarter.
type Backoff struct{ Min, Max, delay time.Duration }

// Delay returns the current delay without jitter, which is the most that the next call to Next can return.
func (b *Backoff) Delay() time.Duration { return min(max(b.Min, b.delay), b.Max) }

func (b *Backoff) Next() time.Duration {
	d := b.Delay()
	b.delay = d + min(d, b.Max-d)
	return d - rand.N(d/4+1)
}

// After returns the delay that follows the given number of earlier delays. It does not modify b.
func (b Backoff) After(earlier int) time.Duration {
	b.delay = 0
	for ; earlier > 0 && b.Delay() < b.Max; earlier-- {
		b.Next()
	}
	return b.Next()
}

func (b *Backoff) Reset() { b.delay = 0 }

func (b *Backoff) Sleep(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Sleep waits for d, and returns false if ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Share returns a context that expires after the given fraction of ctx's remaining time.
func Share(ctx context.Context, share float64) (context.Context, context.CancelFunc) {
	if end, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Duration(share*float64(time.Until(end))))
	}
	return context.WithCancel(ctx)
}

// Reserve returns a context that expires reserve earlier than ctx. The reserved time is capped at the given fraction
// of ctx's remaining time.
func Reserve(ctx context.Context, reserve time.Duration, share float64) (context.Context, context.CancelFunc) {
	if end, ok := ctx.Deadline(); ok {
		return context.WithDeadline(ctx, end.Add(-max(min(reserve, time.Duration(share*float64(time.Until(end)))), 0)))
	}
	return context.WithCancel(ctx)
}

// Cause returns the error for an interrupted wait, which matches both ctx.Err and the cause of ctx. If ctx is not done,
// it returns context.DeadlineExceeded.
func Cause(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	switch {
	case err == nil:
		return context.DeadlineExceeded
	case errors.Is(cause, err):
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}

// IsClosed reports whether c is closed, without blocking. Nothing may ever be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Signal wakes the goroutine that receives from c, without blocking. c should have a buffer of one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
