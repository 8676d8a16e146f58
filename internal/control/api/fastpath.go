package api

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
)

// Attempt is a send or request that the agent's mailbox has already been given.
type Attempt interface {
	// Started returns when that was.
	Started() time.Time
	// Await is called once. It returns the reply, the member and the mailbox's error, as if the call had been made with ctx.
	Await(ctx context.Context) (Result, error)
}

// Sink is the connection of a listener or subscriber in the agent's process. The agent writes to it without the
// detour of a sequence of events. It keeps nothing of a message.
type Sink interface {
	// Offer queues a message if there is room now, to leave when b is flushed, or soon if b is nil.
	// It never waits or writes.
	Offer(seq uint64, m *Message, b *flush.Batch) bool
	// Put queues an event as soon as there is room. It returns false if ctx or the connection ends first.
	Put(ctx context.Context, ev ListenerEvent) bool
	// AwaitWritten waits until all that is queued has left the agent, or the connection has ended.
	// It returns false if ctx ends first.
	AwaitWritten(ctx context.Context) bool
	// AnswersMarks reports whether the client answers a ListenerMark.
	AnswersMarks() bool
	// Abandon ends the connection, and returns how many streamed messages were queued and not wholly written.
	Abandon() (unwritten int)
}
