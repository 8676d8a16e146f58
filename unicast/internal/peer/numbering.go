package peer

import (
	"context"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// numberedPeers is for how many nodes at least the numbering is remembered. It outlives a peer, since a node
// that was listed as failed may return, and has then probably missed pushes.
const numberedPeers = 4096

// numbering is the sender's side of a series of pushes; see package series. The links for pushes to a node run
// one after the other, and each has it for its time. Between them Pool.mu guards it.
type numbering struct {
	instance uint64 // of the receiver
	id       uint64
	next     uint64 // the number of the first carried push, or else of the next new one
	written  uint64 // no push from this number on was ever wholly written
	broke    bool   // the latest link ended without the peer's orderly close
}

// repeats returns how many of the carried pushes were written before.
func (s *numbering) repeats() int { return int(max(s.written, s.next) - s.next) }

// continueSeries tells the peer where l continues the earlier links, or else begins a new series.
// c are the pushes that l is about to send, or nil.
func (l *Link) continueSeries(c *carried) error {
	p, node := l.pool, l.peer.name
	p.mu.Lock()
	s, _ := p.numberings.Get(node, numberedPeers)
	p.mu.Unlock()
	if c != nil {
		// Carried pushes keep their numbering, even if the pool has evicted it.
		s = c.numbering
	}

	continues := s != nil && s.instance == l.Endpoint.Instance && s.next+s.written > 0
	if continues && s.broke && l.KnownProtocol() == protocol.LevelUnknown && p.hasSlotForCalls(l.peer) {
		// The question needs a connection for calls, which is worth it only if pushes may be missing.
		ctx, cancel := context.WithTimeout(l.ctx, p.TimeFor(node, 3*dialTrips, DialTimeout))
		defer cancel()
		_, _ = p.Protocol(ctx, node) // without an answer, a new series begins
	}
	if continues && l.KnownProtocol() >= protocol.LevelPushSeries {
		l.numbering = s
		l.greetings++
		start := series.Start{ID: s.id, First: s.next, Repeats: uint64(s.repeats())}
		return l.out.Send(l.ctx, start.Append(nil))
	}

	l.numbering = &numbering{instance: l.Endpoint.Instance, id: p.NextPushID().Seq()}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.numberings.Put(node, l.numbering, numberedPeers)
	if c != nil {
		c.dropRepeats() // the peer would not recognize them
		c.numbering = l.numbering
	}
	return nil
}
