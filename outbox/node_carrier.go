package outbox

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// A carrier is the transport over which a flight sends batches to one receiver. It returns the replies in order.
// The usual carrier is a wiring.Pipeline, and plainCarrier adapts any other Sender.
type carrier interface {
	HasRoom() bool
	BatchSize() int
	AwaitLink(ctx context.Context, size int)
	Send(ctx context.Context, body []byte) error
	Ready() <-chan struct{}
	Receive() ([]byte, error)
	Close()
}

func (o *Outbox) openCarrier(q *queue) (carrier, error) {
	if o.mail == nil {
		return &plainCarrier{sender: o.sender, q: q}, nil
	}
	p, err := friend.Of(o.mail).Pipeline(o.delivering, q.node, protocol.TopicOutbox)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// timeFor returns the timeout for a small request that node may take up to d to answer.
func (o *Outbox) timeFor(node string, d time.Duration) time.Duration {
	if o.mail == nil {
		return d
	}
	const roundTrips = 5 // includes connection setup
	return d + roundTrips*friend.Of(o.mail).RoundTrip(node)
}

func (o *Outbox) maxReply() int {
	const kib = 1 << 10
	if o.sizeLimit != nil {
		return o.sizeLimit.MaxReserved() / kib * kib
	}
	return (o.cfg.MaxMessage/kib + 2) * kib
}

func (o *Outbox) maxResult() int { return min(o.cfg.MaxMessage, o.maxReply()-delivery.AnswerOverhead) }

// A plainCarrier sends one batch at a time over any Sender.
//
// A Sender does not report whether a request is making progress, so each request has a timeout, which doubles
// whenever it expires.
type plainCarrier struct {
	sender Sender
	q      *queue

	answer []byte
	err    error
}

// AwaitLink does nothing, because a Sender connects only when it sends.
func (*plainCarrier) AwaitLink(context.Context, int) {}

func (*plainCarrier) HasRoom() bool  { return false }
func (*plainCarrier) BatchSize() int { return batchBytes }
func (*plainCarrier) Close()         {}

func (c *plainCarrier) Send(ctx context.Context, body []byte) error {
	const maxDoublings = 7 // about an hour
	limit := delivery.AttemptTimeout << c.q.timeouts
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	began := time.Now()
	c.answer, c.err = c.sender.RequestReserved(ctx, c.q.node, protocol.TopicOutbox, body)
	switch {
	case c.err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		c.q.timeouts = min(c.q.timeouts+1, maxDoublings)
	case c.err == nil && time.Since(began) < limit/4:
		c.q.timeouts = max(c.q.timeouts-1, 0)
	}
	return nil
}

var alwaysReady = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func (*plainCarrier) Ready() <-chan struct{}     { return alwaysReady }
func (c *plainCarrier) Receive() ([]byte, error) { return c.answer, c.err }

type batchMemory struct {
	account *budget.Shared
	freed   await.Notifier
}

func (m *batchMemory) open(mail *unicast.Messenger) {
	if mail != nil {
		m.account = friend.Of(mail).Budget().Shared(0)
	} else {
		m.account = (*budget.Budget)(nil).Shared(64 * batchBytes)
	}
}

// take always succeeds for a small batch, so that large batches to slow receivers do not block probes or short
// messages.
func (m *batchMemory) take(bytes int) bool {
	if bytes > firstBytes {
		return m.account.Take(bytes)
	}
	m.account.Force(bytes)
	return true
}

func (m *batchMemory) give(bytes int) {
	m.account.Release(bytes)
	m.freed.Notify()
}
