package wiring

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
)

// HandoffDone reports the result of a message that a handler has queued for later processing. It must be called exactly
// once, and not under a lock.
type HandoffDone func(err error)

// ErrMissed is the result of a best-effort broadcast that a handler has dropped from its own queue. The node counts the
// broadcast as missed, and the handler reports the gap to its consumers.
var ErrMissed = errors.New("its listener missed it")

// HandoffCount counts the messages that a handler has queued but not finished. Its methods are safe for concurrent
// use.
type HandoffCount struct {
	open    atomic.Int64
	emptied await.Notifier
}

func (c *HandoffCount) Add() { c.open.Add(1) }

func (c *HandoffCount) Remove() {
	if c.open.Add(-1) == 0 {
		c.emptied.Notify()
	}
}

func (c *HandoffCount) Open() int { return int(c.open.Load()) }

func (c *HandoffCount) Wait(ctx context.Context) int {
	for {
		emptied := c.emptied.Next()
		if left := c.Open(); left == 0 || ctx.Err() != nil {
			return left
		}
		select {
		case <-emptied:
		case <-ctx.Done():
		}
	}
}
