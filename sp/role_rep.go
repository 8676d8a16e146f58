package sp

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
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
// handle is called concurrently. A fast handler runs on the goroutine that reads the connection. If a handler is slow
// (the threshold is 2 to 20 ms), later requests each get their own goroutine, up to Config.InFlight and
// Config.TotalBytes. At those limits, the connection is not read. Config.Handling limits the number of handlers across
// all connections.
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
		read: func(l *link, g *reading) bool { return l.readRequests(g, handle) },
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

// readRequests dispatches requests until the connection closes or is interrupted. It returns false if another
// goroutine has taken over reading.
func (l *link) readRequests(g *reading, handle handler) bool {
	var taken intake
	defer taken.batch.Flush()
	for {
		if l.s.isDraining() {
			l.dropReady()
			return true
		}
		if !l.in.Ready() {
			taken.batch.Flush()
			l.out.Flush() // sends the replies to a batch of requests in one write
		}
		frame, own, err := l.in.Next()
		if err != nil {
			l.out.Flush()
			l.readFailed(err)
			return true
		}
		header, body, err := wire.SplitRequest(frame)
		switch {
		case err == nil && header == nil:
			l.s.stats.malformed.Add(1)
			l.s.log.Warn("sp: request dropped", "peer", l.remote, "reason", "too many hops")
			continue
		case err == nil && len(body) > l.s.cfg.MaxMessage:
			err = wire.Oversized(uint64(len(body)), l.s.cfg.MaxMessage)
		case err == nil && !l.hadRequest:
			l.readAnnouncement(header)
		}
		switch {
		case err != nil:
			l.out.Flush()
			l.readFailed(err)
			return true
		case taken.offer(l, header, body):
		case l.slow.Load() > 0 || l.running.Load() > 0 || l.s.slots != nil:
			l.out.Flush() // handleAsync may block
			l.handleAsync(handle, frame, len(header), own)
		case !l.handleInline(g, handle, header, body, own):
			return false
		}
	}
}

// handleInline runs the handler on the reading goroutine, and queues the reply without flushing it. It returns false
// if another goroutine has taken over reading.
func (l *link) handleInline(g *reading, handle handler, header, body []byte, own bool) bool {
	lent, scratch := l.in.Chunks()
	if !l.several.Load() && l.in.Ready() {
		l.several.Store(true)
	}
	l.size, g.size, g.readAt = len(body), len(body), l.in.ReadAt
	g.turn = l.turn.Add(1) // from here on, another goroutine may take over reading
	if !l.watching.Load() {
		l.startWatchdog()
	}
	in := Inbound{Body: body, Scratch: scratch[:0], Remote: l.remote, Peer: l.pipe.peer.name, Node: l.pipe.peer.node, run: g}
	g.own, g.taken = own, false
	reply, panicked := l.callHandler(handle, &in)
	tail := g.tail
	g.tail = nil
	if panicked && l.takesNotices {
		l.notify(noticePanicked, header)
	}
	if !l.endTurn(g) {
		if reply != nil {
			reply = append(reply, tail...)
			l.charge(len(reply))
			l.reply(stream.Coalesced, header, reply, nil)
		}
		l.releaseRequest(len(body) + len(reply))
		l.handlers.Done()
		if lent != nil {
			stream.PutChunk(lent)
		}
		stream.PutChunk(scratch)
		return false
	}
	if reply != nil {
		l.reply(stream.Deferred, header, reply, tail)
	}
	if g.taken {
		l.in.Keep()
	}
	return true
}

func (l *link) handleAsync(handle handler, frame []byte, header int, own bool) {
	size := len(frame) - header
	if own {
		size = max(size, l.in.Capacity()) // charge the whole buffer, even if part of it is unused
	}
	slots := l.s.slots
	declinable := slots != nil && l.takesNotices && binary.BigEndian.Uint32(frame)&declinableBit != 0
	if declinable && slots.isFull() { // decline early, because admit may block
		slots.decline(l, frame)
		return
	}
	if !l.admit(size) {
		return
	}
	waits := slots != nil && !slots.tryAcquire()
	if waits && declinable {
		l.releaseRequest(size)
		slots.decline(l, frame)
		return
	}
	var buffer stream.PooledBuffer
	if own {
		buffer = l.in.TakeBuffer()
	} else {
		frame = slices.Clone(frame)
	}
	l.handlers.Go(func() {
		await.GrowStack()
		charged := size
		defer func() { l.releaseRequest(charged) }()
		if waits && !slots.acquire(l) {
			return
		}
		begun, g := time.Now(), &reading{link: l, own: true}
		reply, panicked := l.callHandler(handle, &Inbound{Body: frame[header:], Remote: l.remote, Peer: l.pipe.peer.name, Node: l.pipe.peer.node, run: g})
		if panicked && l.takesNotices {
			l.notify(noticePanicked, frame)
		}
		if time.Since(begun) > quickHandler {
			l.slow.Store(slowHandlers)
		} else {
			l.slow.Add(-1)
		}
		if reply != nil {
			l.charge(len(reply))
			charged += len(reply)
			l.reply(stream.Coalesced, frame[:header], reply, nil)
		}
		if !g.taken {
			buffer.Release()
		}
	})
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
	l.out.Flush()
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
