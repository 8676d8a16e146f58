package api

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
)

// Attempt is a send or request that has already been passed to the agent's Messenger.
type Attempt interface {
	Started() time.Time
	// Await waits for the attempt, and returns the reply, the group member and the Messenger's error. ctx acts as the
	// context of the original call. Await must be called once.
	Await(ctx context.Context) (Result, error)
}

// Sink is a listener's or subscriber's connection, as seen inside the agent. The agent writes to it directly, which
// is faster than yielding events. A Sink does not retain the messages that are passed to it.
type Sink interface {
	// Offer queues a message if there is capacity. The message is written when b is flushed, or soon if b is nil.
	// Offer never blocks or writes.
	Offer(seq uint64, m *Message, b *flush.Batch) bool
	// Put waits for capacity and queues an event. It returns false if ctx is done or the connection closes first.
	Put(ctx context.Context, ev ListenerEvent) bool
	// AwaitWritten waits until everything queued has been written or the connection has closed. It returns false if
	// ctx is done first.
	AwaitWritten(ctx context.Context) bool
	AnswersMarks() bool
	// Abandon closes the connection, and returns how many streamed messages were queued but not completely written.
	Abandon() (unwritten int)
}
