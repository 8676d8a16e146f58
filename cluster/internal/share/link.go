package share

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// idleTime is how long a link stays open after its last delivery.
const idleTime = 30 * time.Second

// link is the connection over which a peer gets changes. spreader.mu guards it.
type link struct {
	peer    Peer
	cancel  context.CancelFunc
	idle    *time.Timer
	channel *channel   // nil while it is dialed
	open    []delivery // not yet answered, the oldest first
	behind  int        // their bytes
}

// delivery is a batch in a link.
type delivery struct {
	batch    *batch
	span     uint64
	toWriter bool // of the batch's state; a link serves all states
}

func (d delivery) size() int { return len(d.batch.changes.List) + deliveryCost }

func (d delivery) sendOver(c *channel) {
	changes := d.batch.changes
	changes.Span = d.span
	c.send(changes.State, wire.NoteChanges, changes.Head(), changes.List)
}

// deliver puts a batch into the link of a hop. p.mu is held.
func (p *spreader) deliver(b *batch, h hop) {
	l := p.links[h.to.Instance]
	if l == nil && !p.hasFailed(h.to, redialTime) {
		l = p.startLink(h.to)
	}
	if l == nil {
		p.sharer.count(&p.sharer.stats.Dropped, 1)
		return
	}
	d := delivery{batch: b, span: h.span, toWriter: h.to.Writes}
	b.holders++
	p.queued += deliveryCost
	l.open = append(l.open, d)
	l.behind += d.size()
	if l.channel != nil {
		d.sendOver(l.channel)
	}
}

// startLink returns a new link, or nil if the Sharer is closed. p.mu is held.
func (p *spreader) startLink(to Peer) *link {
	ctx, cancel := context.WithCancel(p.sharer.ctx)
	l := &link{peer: to, cancel: cancel}
	if ctx.Err() != nil || !p.sharer.crew.Start(func() { p.runLink(ctx, l) }) {
		cancel()
		return nil
	}
	l.idle = time.AfterFunc(idleTime, func() { p.endIfIdle(l) })
	p.links[to.Instance] = l
	return l
}

// runLink serves a link until it ends. After a failure, the arcs behind its peer go to others.
func (p *spreader) runLink(ctx context.Context, l *link) {
	conn, err := p.sharer.cluster.Dial(ctx, l.peer)
	if err == nil {
		c := &channel{Conn: conn, sharer: p.sharer}
		p.mu.Lock()
		l.channel = c
		for _, d := range l.open {
			d.sendOver(c)
		}
		p.mu.Unlock()
		err = c.run(ctx, func(kind byte, body []byte) error { return p.handleTaken(l, kind, body) })
		err = p.sharer.cluster.Explain(err)
	}

	failed := ctx.Err() == nil
	p.mu.Lock()
	unanswered := p.end(l)
	if failed && len(unanswered) > 0 {
		p.noteFailure(l.peer)
		p.sharer.log.Debug("changes of shared states have not reached a peer", "peer", l.peer.Name, "err", err)
	}
	p.mu.Unlock()
	for _, d := range unanswered {
		p.route(d.batch, arc{l.peer.Instance, d.span})
	}
}

var (
	errUnasked  = errors.New("it has answered what was not asked")
	errRejected = errors.New("its policy rejects the change")
)

// handleTaken takes the answer to a link's oldest delivery.
func (p *spreader) handleTaken(l *link, kind byte, body []byte) error {
	if kind != wire.NoteTaken || len(body) == 0 {
		return nil
	}
	if _, err := l.channel.Writes(""); err != nil { // a revoked peer gets no more
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(l.open) == 0 {
		return errUnasked
	}
	d := l.open[0]
	if body[0] == 0 {
		p.sharer.log.Warn(`a peer's policy does not let this node write a shared state; give all nodes the same "write" lines`,
			"state", d.batch.changes.State, "peer", l.peer.Name)
		return errRejected
	}
	l.open[0] = delivery{}
	l.open = l.open[1:]
	l.behind -= d.size()
	l.idle.Reset(idleTime)
	p.queued -= deliveryCost
	d.batch.taken = true
	d.batch.kept = d.batch.kept || d.toWriter
	p.release(d.batch)
	return nil
}

func (p *spreader) endIfIdle(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(l.open) == 0 {
		p.end(l)
	}
}

// end closes a link, and returns its open deliveries, whose holds pass to the caller. It may be called again.
// p.mu is held.
func (p *spreader) end(l *link) (unanswered []delivery) {
	l.cancel()
	l.idle.Stop()
	if p.links[l.peer.Instance] == l {
		delete(p.links, l.peer.Instance)
	}
	unanswered = l.open
	l.open, l.behind = nil, 0
	p.queued -= len(unanswered) * deliveryCost
	p.sharer.count(&p.sharer.stats.Dropped, len(unanswered))
	return unanswered
}
