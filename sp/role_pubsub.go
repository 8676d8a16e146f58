package sp

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Publisher sends each message to all its subscribers (SP PUB).
type Publisher struct{ *Socket }

// NewPublisher returns a Publisher with no connections. It fails if cfg is invalid.
func NewPublisher(cfg Config) (*Publisher, error) {
	s, err := newSocket(role{
		info: wire.Pub, sends: true,
		read: eachFrame(func(l *link, _ []byte, _ bool) error { l.s.stats.dropped.Add(1); return nil }),
	}, cfg)
	if err != nil {
		return nil, err
	}
	return &Publisher{s}, nil
}

// Send queues the concatenated parts for every subscriber. It never blocks. Subscribers treat the beginning of
// a message as its topic. Messages from one goroutine are sent in order.
//
// A subscriber whose queue has reached Config.QueueBytes misses the message, which is counted as Skipped. If
// there are no subscribers, the message is dropped and counted as Unheard.
//
// An error matches both ErrNotSent and its cause: ErrTooLarge or ErrClosed.
func (p *Publisher) Send(parts ...[]byte) error {
	return p.publish("publish at", nil, parts)
}

// Subscriber receives the published messages that match its subscriptions (SP SUB). Filtering happens on the
// subscriber: publishers send every message, and the Subscriber drops those that do not match and counts them
// as Filtered.
type Subscriber struct {
	*Socket
	*inbox

	mu     sync.Mutex // serializes changes to topics
	topics atomic.Pointer[topics]
}

// NewSubscriber returns a Subscriber with no connections or subscriptions. It fails if cfg is invalid.
func NewSubscriber(cfg Config) (_ *Subscriber, err error) {
	b := &Subscriber{inbox: newInbox()}
	b.topics.Store(&topics{})
	b.Socket, err = b.inbox.newSocket(receiving(wire.Sub, b.inbox, func(l *link, frame []byte) ([]byte, error) {
		if b.matches(frame) {
			return frame, nil
		}
		l.s.stats.filtered.Add(1)
		return nil, nil
	}), cfg)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Subscribe subscribes to messages that begin with prefix. The empty prefix matches all messages. Subscribing
// to the same prefix again has no effect.
func (b *Subscriber) Subscribe(prefix string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.topics.Store(b.topics.Load().with(prefix, true))
}

// Unsubscribe removes a subscription. Waiting messages that no longer match are dropped and
// counted as Filtered.
func (b *Subscriber) Unsubscribe(prefix string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.topics.Store(b.topics.Load().with(prefix, false))
	b.inbox.mu.Lock()
	b.wanted = b.matches // also filter messages that a concurrent reader matched against the old topics
	n := b.dropLocked(func(body []byte) bool { return !b.matches(body) })
	b.inbox.mu.Unlock()
	b.stats.filtered.Add(uint64(n))
}

func (b *Subscriber) matches(body []byte) bool { return b.topics.Load().match(body) }

// topics is an immutable set of prefixes.
type topics struct {
	lengths []int // the distinct prefix lengths, ascending
	set     map[string]bool
}

func (t *topics) match(message []byte) bool {
	for _, n := range t.lengths {
		if n > len(message) {
			return false
		}
		if t.set[string(message[:n])] {
			return true
		}
	}
	return false
}

func (t *topics) with(prefix string, has bool) *topics {
	t = &topics{set: maps.Collect(maps.All(t.set))}
	if t.set[prefix] = true; !has {
		delete(t.set, prefix)
	}
	for p := range t.set {
		if i, found := slices.BinarySearch(t.lengths, len(p)); !found {
			t.lengths = slices.Insert(t.lengths, i, len(p))
		}
	}
	return t
}
