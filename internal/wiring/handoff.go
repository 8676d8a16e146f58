package wiring

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
)

// HandoffDone reports the result of a message that a handler has accepted into a queue, as the agent does for each
// listener and [KeyedQueue] for each topic. It must be called exactly once, and not under a lock.
type HandoffDone func(err error)

// HandoffCount counts the messages that are taken and not done. All methods may be called concurrently.
type HandoffCount struct {
	open    atomic.Int64
	emptied await.Notifier
}

// Add counts a message. Remove must follow.
func (c *HandoffCount) Add() { c.open.Add(1) }

// Remove undoes Add.
func (c *HandoffCount) Remove() {
	if c.open.Add(-1) == 0 {
		c.emptied.Notify()
	}
}

// Open returns the number of messages.
func (c *HandoffCount) Open() int { return int(c.open.Load()) }

// Wait waits until no message is open or ctx ends, and returns how many are left.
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
