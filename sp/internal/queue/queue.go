// Package queue provides an ordered queue of waiting goroutines, and deadline helpers, for package sp.
package queue

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Queue is a list of waiting goroutines, guarded by its owner's mutex. The zero value is empty.
type Queue[T any] []*Waiter[T]

type Waiter[T any] struct {
	Value   T
	rank    uint64
	granted chan struct{}
}

// Join adds a waiter behind all others with the same or a lower rank.
func (l *Queue[T]) Join(rank uint64, value T) *Waiter[T] {
	w, at := &Waiter[T]{value, rank, make(chan struct{})}, len(*l)
	for at > 0 && (*l)[at-1].rank > rank {
		at--
	}
	*l = slices.Insert(*l, at, w)
	return w
}

// Await releases mu and blocks until w is granted, a nonzero deadline passes or a stop channel is closed. It then
// reacquires mu, and reports whether w was granted. If not, w has been removed, which may allow the caller to grant the
// next waiter.
func (l *Queue[T]) Await(w *Waiter[T], mu *sync.Mutex, deadline time.Time, stop1, stop2 <-chan struct{}) bool {
	mu.Unlock()
	select {
	case <-w.granted:
	case <-At(deadline):
	case <-stop1:
	case <-stop2:
	}
	mu.Lock()
	i := slices.Index(*l, w)
	if i >= 0 {
		*l = slices.Delete(*l, i, i+1)
	}
	return i < 0
}

func (l *Queue[T]) Grant() {
	close((*l)[0].granted)
	*l = slices.Delete(*l, 0, 1)
}

func Wait(ctx context.Context, done <-chan struct{}, limit time.Duration) {
	select {
	case <-ctx.Done():
	case <-done:
	case <-time.After(limit):
	}
}

// At returns a channel that fires at deadline, or never if that is zero.
func At(deadline time.Time) <-chan time.Time {
	if deadline.IsZero() {
		return nil
	}
	return time.After(time.Until(deadline))
}
