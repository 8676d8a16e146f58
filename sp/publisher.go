package sp

import "github.com/parley-mesh/parley/sp/internal/wire"

// Publisher sends each message to all its subscribers (SP PUB).
type Publisher struct{ *Socket }

// NewPublisher returns a publisher without connections. It fails for an invalid Config.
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

// Send queues the concatenated parts for every subscriber, and never waits. The beginning of a
// message is its topic. A goroutine's messages keep their order.
//
// A subscriber with Config.QueueBytes queued misses the message, which is counted as Skipped.
// Without subscribers the message is dropped and counted as Unheard.
//
// An error matches ErrNotSent and the cause: ErrTooLarge or ErrClosed.
func (p *Publisher) Send(parts ...[]byte) error {
	return p.publish("publish at", nil, parts)
}
