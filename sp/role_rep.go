package sp

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Replier answers requests (SP REP). Only a [Requester] is notified when the Replier is busy or its handler panics.
// Other SP programs receive no reply after a panic.
type Replier struct{ *Socket }

// NewReplier returns a Replier with no connections. It fails if cfg is invalid.
//
// handle returns the reply, or nil to send none. It must not modify the reply afterward, unless the reply is
// part of in.Body or in.Scratch. A reply larger than Config.MaxMessage is dropped, logged and counted. A panic
// is recovered, logged and counted; see [ErrPanicked].
//
// handle is called concurrently, and a handler that waits delays no other request. Config.InFlight and
// Config.TotalBytes limit the running handlers. At those limits, the connection is not read. Config.Handling limits
// the number of handlers across all connections.
//
// ctx is canceled when the connection breaks or the Replier is closed. A break is not detected while the
// connection is not being read, so handlers must enforce their own timeouts.
//
// A peer that does not read its replies cannot block other peers; see Config.StallTimeout. A connection uses
// at most 1.25 × QueueBytes + InFlight × MaxMessage bytes.
func NewReplier(handle func(context.Context, Inbound) []byte, cfg Config) (*Replier, error) {
	s, err := newSocket(answering(wire.Rep, handle), cfg)
	if err != nil {
		return nil, err
	}
	return &Replier{s}, nil
}

// answering returns the role of a Replier or Respondent. Each reply repeats the header of its request.
func answering(info wire.Protocol, handle handler) role {
	return role{
		info: info, maxHeader: wire.MaxHops * wire.WordSize, serves: true,
		read: func(l *link, _ *reading) bool { return l.readRequests(handle) },
		onFinished: func(l *link) {
			if l.s.slots != nil {
				l.s.slots.forget(l)
			}
			unsent, _ := l.out.Pending()
			l.s.stats.repliesLost.Add(uint64(unsent))
		},
	}
}

type handler = func(context.Context, Inbound) []byte

// readRequests serves requests until the connection closes or is interrupted. It returns false if another goroutine
// has become the leader.
func (l *link) readRequests(handle handler) bool {
	for {
		if l.s.isDraining() {
			l.dropReady()
			l.flush()
			return true
		}
		l.flushIfDue()
		frame, own, err := l.in.Next()
		var header, body []byte
		if err == nil {
			header, body, err = wire.SplitRequest(frame)
		}
		if err == nil && len(body) > l.s.cfg.MaxMessage {
			err = wire.Oversized(uint64(len(body)), l.s.cfg.MaxMessage)
		}
		switch {
		case err != nil:
			l.flush()
			l.readFailed(err)
			return true
		case header == nil:
			l.s.stats.malformed.Add(1)
			l.s.log.Warn("sp: request dropped", "peer", l.remote, "reason", "too many hops")
			continue
		case !l.hadRequest:
			l.readAnnouncement(header)
		}
		g := l.newRequest(header, own)
		l.serve(g, handle, body)
		leads := g.leads
		g.recycle()
		if !leads && !l.resumeLeading() {
			return false
		}
	}
}

const scratchSize = 1 << 10

var idleRequests = sync.Pool{New: func() any { return &reading{body: []byte{}, scratch: make([]byte, 0, scratchSize)} }}

func (l *link) newRequest(header []byte, own bool) *reading {
	g := idleRequests.Get().(*reading)
	g.link, g.leads, g.own, g.taken, g.header = l, true, own, false, append(g.header[:0], header...)
	return g
}

// recycle frees the memory of a request that has been answered.
func (g *reading) recycle() {
	if !g.taken {
		g.buffer.Release()
	} else if g.leads {
		g.link.in.Keep()
	}
	g.link, g.buffer, g.tail = nil, stream.PooledBuffer{}, nil
	idleRequests.Put(g)
}

// serve admits a request, calls the handler and queues the reply.
func (l *link) serve(g *reading, handle handler, body []byte) {
	size := len(body)
	if g.own {
		size = max(size, l.in.Capacity()) // charge the whole buffer, even if part of it is unused
	}
	slots := l.s.slots
	declinable := slots != nil && l.takesNotices && binary.BigEndian.Uint32(g.header)&declinableBit != 0
	if declinable && slots.isFull() { // decline early, because admit may block
		slots.decline(l, g.header)
		return
	}
	if !l.admit(size) {
		return
	}
	defer func() { l.endRequest(size, handlerCost) }()
	waits := slots != nil && !slots.tryAcquire()
	if waits && declinable {
		slots.decline(l, g.header)
		return
	}
	in := Inbound{Body: body, Scratch: g.scratch, Remote: l.remote, Peer: l.pipe.peer.name, Node: l.pipe.peer.node, run: g}
	if !l.s.cfg.wired().Detaches {
		g.detach(&in)
	}
	if waits && !slots.acquire(l) {
		return
	}
	reply := l.callHandler(handle, &in)
	if reply == nil {
		return
	}
	if n := len(reply) + len(g.tail); n > scratchSize { // handlerCost covers a small reply
		l.charge(n)
		size += n
	}
	if g.leads {
		l.batch.Flush() // queuing the reply may block
	}
	l.restamp(g.header)
	l.reply(stream.Deferred, g.header, reply, g.tail)
}

// callHandler calls the handler, and returns nil if it panics. It releases the request's slot before the reply is sent,
// so that the peer's next request finds it free.
func (l *link) callHandler(handle handler, in *Inbound) (reply []byte) {
	panicked := true
	defer func() {
		if l.s.slots != nil {
			l.s.slots.release()
		}
		if !panicked {
			return
		}
		in.run.detach(in) // runtime.Goexit must not end the leader
		l.pipe.set.reportPanic("handler", l.remote, recover())
		if l.takesNotices {
			l.notify(noticePanicked, in.run.header)
		}
	}()
	reply = handle(l.ctx, *in)
	panicked = false
	return reply
}

// reply sends a reply. It blocks while the queue is full, for at most StallTimeout if the peer is not reading.
func (l *link) reply(u stream.Urgency, header, reply, tail []byte) {
	if size := len(reply) + len(tail); size > l.s.cfg.MaxMessage {
		l.s.stats.tooLarge.Add(1)
		l.s.stats.repliesLost.Add(1)
		l.s.log.Error("sp: reply not sent", "peer", l.remote,
			"err", &LimitError{Size: uint64(size), Limit: l.s.cfg.MaxMessage})
		return
	}
	if _, err := l.out.Send(l.ctx, time.Time{}, u, header, reply, tail); err != nil {
		l.loseReply(err)
	}
}

func (l *link) loseReply(err error) {
	l.s.stats.repliesLost.Add(1)
	l.s.log.Debug("sp: reply lost", "peer", l.remote, "err", err)
}

func (l *link) dropReady() {
	for l.in.Ready() {
		if _, _, err := l.in.Next(); err != nil {
			return
		}
		l.drop()
	}
}

// Shutdown withdraws the offered names and continues serving until their followers have disconnected, for at
// most two seconds or half of the time remaining in ctx. It then drops and counts new requests, waits for the
// running handlers, writes their replies and closes the socket.
//
// If ctx is done first, Shutdown closes the socket without waiting for the handlers, and the error reports how
// many were running. Shutdown must not be called from a handler.
func (r *Replier) Shutdown(ctx context.Context) error { return r.Socket.Shutdown(ctx) }

// Close closes all connections immediately, cancels the handlers' contexts and waits for the handlers to
// return. Unwritten replies are lost and counted. Close always returns nil and may be called more than once,
// but not from a handler.
func (r *Replier) Close() error { return r.Socket.Close() }
