package sp

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// This file lets the handlers of package unicast control the connection that delivered a message.

// Session returns a variable in which a handler can keep per-connection state. It returns nil if the message
// did not arrive on a connection.
func (inboundAPI) Session(in *Inbound) *atomic.Value {
	if in.run == nil {
		return nil
	}
	return &in.run.link.session
}

// Next lets a Puller's handler process several messages in one call. If the next message has already arrived,
// is small and begins with head, Next stores it in Body and returns true, and the handler must then handle it.
// Otherwise, Next returns false and leaves Body unchanged.
func (inboundAPI) Next(in *Inbound, head [2]byte) bool {
	if in.Done == nil || in.run == nil || in.run.own || in.run.link.s.isClosing() || in.run.link.s.backlog.isAwaited.Load() {
		return false
	}
	return in.run.link.in.NextIf(head, &in.Body)
}

// Attach arranges for tail to be sent after the reply that a Replier's handler is about to return, which
// avoids copying tail. If Attach returns false, the handler must append tail to the reply itself.
func (inboundAPI) Attach(in *Inbound, tail []byte) bool {
	if in.isInline() {
		in.run.tail = tail
	}
	return in.isInline()
}

// IsInline reports whether a Replier's handler is running on the goroutine that read the request. Inline
// handlers for the same connection never run concurrently, even if one of them is slow.
func (inboundAPI) IsInline(in *Inbound) bool { return in.isInline() }

func (in *Inbound) isInline() bool { return in.run != nil && in.run.turn != 0 }

// ReadAt returns the time at which the request was read, without the cost of reading the clock. It is valid
// only in an inline handler (see IsInline) or in Intake.
func (inboundAPI) ReadAt(in *Inbound) time.Time { return in.run.readAt }

// Detach announces that a Replier's handler is about to block, so that another goroutine takes over reading
// the connection immediately. Only the handler's goroutine may call it.
func (inboundAPI) Detach(in *Inbound) {
	if in.isInline() {
		in.run.link.takeOver(in.run.turn)
	}
}

// Later takes over the request that was passed to Intake, so that it can be answered asynchronously.
// ok is false if a limit has been reached or the request came through a bridge.
func (inboundAPI) Later(in *Inbound) (_ wiring.Later, ok bool) {
	l, cost := in.run.link, messageCost+len(in.Body)
	if len(in.run.header) != wire.WordSize || int(l.owed.Load()+l.running.Load()) >= l.s.cfg.InFlight || !l.credit.TryAcquire(cost) {
		return wiring.Later{}, false
	}
	if !l.s.total.TryAcquire(cost) {
		l.credit.Release(cost)
		return wiring.Later{}, false
	}
	l.owed.Add(1)
	l.handlers.Add(1)
	return wiring.Later{Conn: l, Cost: cost, Header: [wire.WordSize]byte(in.run.header)}, true
}

func (l *link) ReplyLater(r wiring.Later, head, body []byte, b *flush.Batch) {
	queued, err := l.out.OfferCopy(r.Header[:], head, body)
	switch {
	case queued:
		b.Add(l.out)
	case err != nil:
		l.loseReply(err)
	default:
		l.replyInBackground(r, slices.Concat(head, body))
		return
	}
	r.Drop()
}

// replyInBackground sends reply from a new goroutine, which waits for queue space and counts as the request's
// handler.
func (l *link) replyInBackground(r wiring.Later, reply []byte) {
	l.charge(len(reply))
	r.Cost += len(reply)
	go func() {
		defer r.Drop()
		l.reply(stream.Coalesced, r.Header[:], reply, nil)
	}()
}

func (l *link) DropLater(r wiring.Later) {
	l.credit.Release(r.Cost)
	l.s.total.Release(r.Cost)
	l.owed.Add(-1)
	l.handlers.Done()
}
