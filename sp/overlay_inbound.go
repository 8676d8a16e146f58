package sp

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/stream"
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
// avoids copying tail. It returns false if the message did not arrive on a connection.
func (inboundAPI) Attach(in *Inbound, tail []byte) bool {
	if in.run != nil {
		in.run.tail = tail
	}
	return in.run != nil
}

// ReadAt returns the time at which the request was read, without the cost of reading the clock. It must be called
// before Detach.
func (inboundAPI) ReadAt(in *Inbound) time.Time {
	if in.run == nil {
		return time.Now()
	}
	return in.run.link.in.ReadAt
}

// Detach lets other goroutines read the connection; see configAPI.Detaches. It invalidates all slices of in.Body, and
// replaces in.Body with one that stays valid until the handler returns. A handler that no longer needs the body saves
// that copy by setting in.Body to nil. Detach does nothing if it was called before, or for a push.
func (inboundAPI) Detach(in *Inbound) {
	if in.run != nil {
		in.run.detach(in)
	}
}

// Later lets a Replier's handler return nil, and answer its request asynchronously. The batch is flushed soon after
// the handler has returned, and is nil after Detach. ok is false if the request came through several bridges.
func (inboundAPI) Later(in *Inbound) (later wiring.Later, b *flush.Batch, ok bool) {
	g := in.run
	if g == nil || len(g.header) > len(later.Header) {
		return later, nil, false
	}
	l, size := g.link, len(in.Body)
	l.s.total.Take(messageCost + size)
	l.beginRequest(size)
	if g.leads {
		l.in.Widen()
		b = &l.batch
	}
	later.Conn, later.Cost, later.HeaderSize = l, size, uint8(copy(later.Header[:], g.header))
	return later, b, true
}

func (l *link) ReplyLater(r wiring.Later, head, body []byte, b *flush.Batch) {
	l.restamp(r.Header[:r.HeaderSize])
	queued, err := l.out.OfferCopy(r.Header[:r.HeaderSize], head, body)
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
		l.reply(stream.Coalesced, r.Header[:r.HeaderSize], reply, nil)
	}()
}

func (l *link) DropLater(r wiring.Later) { l.endRequest(r.Cost, messageCost) }
