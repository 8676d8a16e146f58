package unicast

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// Inbox is a Handler that queues messages for Recv. A Send to it returns nil when the message
// is queued. An Inbox cannot reply, so it rejects a Request with ErrNoListener.
//
// Methods may be called concurrently.
type Inbox struct {
	maxMessages, maxBytes int
	expired               atomic.Uint64

	mu       sync.Mutex
	messages []Message
	bytes    int
	closed   bool
	changed  await.Notifier
}

// NewInbox returns an Inbox that holds at most maxMessages messages whose bodies
// have at most maxBytes bytes together. Zero or less means 1024 messages and
// 8 MiB. A single message larger than maxBytes is accepted when the Inbox is empty.
func NewInbox(maxMessages, maxBytes int) *Inbox {
	return &Inbox{maxMessages: cmp.Or(max(maxMessages, 0), 1024), maxBytes: cmp.Or(max(maxBytes, 0), 8<<20)}
}

// Handle queues m. When the Inbox is full it returns ErrBusy at once, and after
// Close ErrNoListener: both tell the sender that m was not delivered.
func (b *Inbox) Handle(_ context.Context, m Message) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	size := b.bytes + len(m.Body) + headerBytes(m.Headers)
	switch n := len(b.messages); {
	case m.Kind == codec.KindRequest || b.closed:
		return nil, ErrNoListener
	case n > 0 && (n >= b.maxMessages || size > b.maxBytes):
		return nil, ErrBusy
	}
	b.messages, b.bytes = append(b.messages, m), size
	b.changed.Notify()
	return nil, nil
}

// Recv returns the oldest message. It waits for one until ctx ends, and then returns the cause.
// After Close it returns the remaining messages, then ErrClosed. It drops and counts expired messages.
func (b *Inbox) Recv(ctx context.Context) (Message, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.changed.Await(&b.mu, ctx.Done(), nil, func() bool { return len(b.messages) > 0 || b.closed }) {
		if len(b.messages) == 0 {
			// The Inbox is closed, and has been emptied.
			return Message{}, ErrClosed
		}
		m := b.messages[0]
		b.messages[0], b.messages = Message{}, b.messages[1:]
		b.bytes -= len(m.Body) + headerBytes(m.Headers)
		if m.Expires.IsZero() || time.Now().Before(m.Expires) {
			return m, nil
		}
		b.expired.Add(1)
	}
	return Message{}, await.Cause(ctx)
}

// Expired returns how many messages Recv dropped because their TTL had passed.
func (b *Inbox) Expired() uint64 { return b.expired.Load() }

// Len returns the number of queued messages.
func (b *Inbox) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.messages)
}

// Close rejects further messages. Waiting calls of Recv return ErrClosed.
func (b *Inbox) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.changed.Notify()
	return nil
}
