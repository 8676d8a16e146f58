package share

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/window"
)

// idleTime is how long a link stays open after its last answer.
const idleTime = 30 * time.Second

// link is the connection over which a peer gets changes. It writes only what the way can carry, so that the rest waits
// in its lanes. Those take turns, and a long value of one state holds up no other. spreader.mu guards it.
type link struct {
	peer    Peer
	cancel  context.CancelFunc
	idle    *time.Timer
	channel *channel  // nil while it is dialed
	moved   time.Time // when it last got work after a pause, or an answer

	lanes  map[string]*lane // those that are not empty, by state
	ready  []*lane          // the same, the next first
	window window.Window
	flying []flight // the oldest first
}

// flight is a frame that has no answer yet.
type flight struct {
	state     string
	mark      window.Mark
	completes *batch // or nil
}

func (l *link) isEmpty() bool { return len(l.ready) == 0 && len(l.flying) == 0 }

// unanswered returns the link's batches.
func (l *link) unanswered() (batches []*batch) {
	for _, f := range l.flying {
		if f.completes != nil {
			batches = append(batches, f.completes)
		}
	}
	for _, n := range l.ready {
		if n.sending != nil {
			batches = append(batches, n.sending)
		}
		batches = append(batches, n.waiting...)
	}
	return batches
}

// backlog returns the memory of the batches that have not begun to leave.
func (l *link) backlog() (bytes int) {
	for _, n := range l.ready {
		for _, b := range n.waiting {
			bytes += b.cost()
		}
	}
	return bytes
}

// deliverLocked puts a copy of a batch into the link of a hop. p.mu is held.
func (p *spreader) deliverLocked(b *batch, h hop) {
	l := p.links[h.to.Instance]
	if l == nil && !p.hasFailedLocked(h.to, redialTime) {
		l = p.startLinkLocked(h.to)
	}
	if l == nil {
		// The peer's link has just failed, or the node stops. Digests show the peer what it has missed.
		p.sharer.count(&p.sharer.stats.Dropped, 1)
		return
	}
	if l.isEmpty() {
		l.moved = time.Now()
	}
	n := l.lanes[b.state]
	if n == nil {
		n = newLane(b.state)
		l.lanes[b.state] = n
		l.ready = append(l.ready, n)
	}
	p.enqueueLocked(n, b, h.span)
	l.fillWindowLocked()
}

// fillWindowLocked sends frames while the window has room.
func (l *link) fillWindowLocked() {
	for l.channel != nil && len(l.ready) > 0 && l.window.HasCapacity() {
		n := l.ready[0]
		l.ready = l.ready[1:]
		size, completed := l.sendNextLocked(n)
		l.flying = append(l.flying, flight{n.state, l.window.Sent(size), completed})
		if n.isEmpty() {
			delete(l.lanes, n.state)
		} else {
			l.ready = append(l.ready, n)
		}
	}
}

// sendNextLocked sends one frame of a lane.
func (l *link) sendNextLocked(n *lane) (size int, completed *batch) {
	if l.channel.isLegacy {
		// An earlier release takes only whole batches, without numbers.
		completed = n.dequeue()
		changes := completed.onWire().AsChanges()
		l.channel.send(n.state, wire.FrameChanges, changes.Head(), changes.List)
		return len(changes.List), completed
	}
	part, completed := n.nextPart(min(l.window.BatchSize(), pieceSize))
	l.channel.send(n.state, wire.FramePart, part.Head(), part.Bytes)
	return len(part.Bytes), completed
}

// startLinkLocked returns a new link, or nil if the Sharer is closed. p.mu is held.
func (p *spreader) startLinkLocked(to Peer) *link {
	ctx, cancel := context.WithCancel(p.sharer.ctx)
	l := &link{peer: to, cancel: cancel, lanes: make(map[string]*lane)}
	if ctx.Err() != nil || !p.sharer.tasks.Start(func() { p.runLink(ctx, l) }) {
		cancel()
		return nil
	}
	l.idle = time.AfterFunc(idleTime, func() { p.endIfIdle(l) })
	p.links[to.Instance] = l
	return l
}

// runLink serves a link until it ends. After a failure, the arcs behind its peer go to others.
func (p *spreader) runLink(ctx context.Context, l *link) {
	err := p.serveLink(ctx, l)
	failed := ctx.Err() == nil
	p.mu.Lock()
	unanswered := p.endLocked(l)
	if failed && len(unanswered) > 0 {
		p.noteFailureLocked(l.peer)
		p.sharer.log.Debug("shared state changes have not reached a peer", "peer", l.peer.Name, "err", err)
		own := slices.IndexFunc(unanswered, func(b *batch) bool { return b.origin == p.sharer.self.ID })
		if own >= 0 && len(p.links) == 0 {
			p.sharer.log.Warn("a shared state change has not reached any other node yet; peers can fetch it while this node is running",
				"state", unanswered[own].state)
		}
	}
	p.mu.Unlock()
	for _, b := range unanswered {
		p.route(b, arc{l.peer.Instance, b.span})
	}
}

func (p *spreader) serveLink(ctx context.Context, l *link) error {
	conn, err := p.sharer.cluster.Dial(ctx, l.peer)
	if err != nil {
		return err
	}
	c := &channel{Conn: conn, sharer: p.sharer}
	if err := c.detectRelease(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	l.channel, l.moved = c, time.Now()
	l.fillWindowLocked()
	p.mu.Unlock()
	return c.explain(ctx, c.run(ctx, func(kind byte, body []byte) error { return p.handleTaken(l, kind, body) }))
}

var (
	errUnasked  = errors.New("the peer sent an unexpected response")
	errRejected = errors.New(`the peer's policy has no "write" line for this node`)
)

// handleTaken takes the answer to a link's oldest frame.
func (p *spreader) handleTaken(l *link, kind byte, body []byte) error {
	if kind != wire.FrameTaken || len(body) == 0 {
		// A kind that a later release may send.
		return nil
	}
	if _, err := l.channel.Writes(""); err != nil { // a revoked peer gets no more
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(l.flying) == 0 {
		return errUnasked
	}
	f := l.flying[0]
	if body[0] == 0 {
		p.sharer.log.Warn(`a peer's policy does not let this node write a shared state; give all nodes the same "write" lines`,
			"state", f.state, "peer", l.peer.Name)
		return errRejected
	}
	l.flying[0] = flight{}
	l.flying = l.flying[1:]
	l.window.Answered(f.mark)
	l.moved = time.Now()
	l.idle.Reset(idleTime)
	if f.completes != nil {
		p.releaseLocked(f.completes)
	}
	l.fillWindowLocked()
	return nil
}

func (p *spreader) endIfIdle(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.isEmpty() {
		p.endLocked(l)
	}
}

// endLocked closes a link, and returns its batches, which pass to the caller. It may be called again. p.mu is held.
func (p *spreader) endLocked(l *link) (unanswered []*batch) {
	l.cancel()
	l.idle.Stop()
	if p.links[l.peer.Instance] == l {
		delete(p.links, l.peer.Instance)
	}
	unanswered = l.unanswered()
	l.lanes, l.ready, l.flying = nil, nil, nil
	p.sharer.count(&p.sharer.stats.Dropped, len(unanswered))
	return unanswered
}
