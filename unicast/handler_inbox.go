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

// Inbox is a Handler that queues messages in memory, for programs that prefer to call Recv. A Send to an Inbox
// succeeds once the message is queued. An Inbox cannot reply, so it rejects requests with ErrNoListener.
//
// Its methods are safe for concurrent use.
type Inbox struct {
	maxMessages, maxBytes int
	expired               atomic.Uint64

	mu       sync.Mutex
	messages []Message
	bytes    int
	closed   bool
	changed  await.Notifier
}

// NewInbox returns an Inbox that holds up to maxMessages messages with a total body size of up to maxBytes.
// Values of zero or less select the defaults of 1024 messages and 8 MiB. An empty Inbox accepts a single
// message that is larger than maxBytes.
func NewInbox(maxMessages, maxBytes int) *Inbox {
	return &Inbox{maxMessages: cmp.Or(max(maxMessages, 0), 1024), maxBytes: cmp.Or(max(maxBytes, 0), 8<<20)}
}

// Handle queues m without blocking. It returns ErrBusy if the Inbox is full, and ErrNoListener after Close. In
// both cases, the sender gets the outcome NotDelivered.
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

// Recv returns the oldest message, blocking until one is available. If ctx is done first, it returns the
// context's cause. After Close, it returns the remaining messages and then ErrClosed. Expired messages are
// dropped and counted.
func (b *Inbox) Recv(ctx context.Context) (Message, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.changed.Await(&b.mu, ctx.Done(), nil, func() bool { return len(b.messages) > 0 || b.closed }) {
		if len(b.messages) == 0 {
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

// Close makes the Inbox reject further messages. Blocked calls to Recv return ErrClosed.
func (b *Inbox) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.changed.Notify()
	return nil
}
