package share

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// The first change leaves at once. Those that follow within gatherTime leave together, or when they have batchSize.
	gatherTime = 5 * time.Millisecond
	batchSize  = 256 << 10

	// maxQueued bounds the bytes of all batches on their way. Beyond it the link that is furthest behind ends, and
	// digests lead its peer to what it has missed.
	maxQueued = 64 << 20

	// deliveryCost is what a batch takes in each link that has it, in bytes.
	deliveryCost = 160

	// After a link has failed, its peer is not dialed for redialTime, and not asked to forward for doubtTime.
	redialTime = time.Second
	doubtTime  = 15 * time.Second
)

// spreader sends the changes of all states down their trees.
type spreader struct {
	sharer *Sharer

	mu        sync.Mutex
	gathered  map[string]*batch // this node's latest changes, by state
	gathering bool              // sendGathered runs
	batches   map[*batch]bool   // on their way
	queued    int               // their bytes
	settled   await.Bell        // one is no longer on its way
	links     map[uint64]*link  // by instance
	failed    map[uint64]time.Time
}

// batch is some changes on their way. spreader.mu guards all but changes.
type batch struct {
	changes wire.Changes // without a Span
	holders int          // deliveries, and calls of route
	sent    bool         // a peer was to get it
	taken   bool         // one has
	kept    bool         // one that may write has
}

func (p *spreader) init(s *Sharer) {
	p.sharer = s
	p.gathered = make(map[string]*batch)
	p.batches = make(map[*batch]bool)
	p.links = make(map[uint64]*link)
	p.failed = make(map[uint64]time.Time)
}

func (p *spreader) load() (links, queued int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.links), p.queued
}

// newBatch returns a batch that its caller holds, and passes to route. p.mu is held.
func (p *spreader) newBatch(changes wire.Changes) *batch {
	b := &batch{changes: changes, holders: 1}
	p.batches[b] = true
	p.queued += len(changes.List)
	return b
}

// release gives up one hold on a batch. p.mu is held.
func (p *spreader) release(b *batch) {
	b.holders--
	if b.holders > 0 {
		return
	}
	delete(p.batches, b)
	p.queued -= len(b.changes.List)
	p.settled.Ring()
	s := p.sharer
	if b.changes.Origin != s.self.ID || b.kept {
		return
	}
	if sh := s.byName(b.changes.State); sh != nil {
		sh.noteUnique(b.taken)
	}
	if b.sent && !b.taken && s.ctx.Err() == nil {
		s.log.Warn("a change of a shared state has reached no other node yet; they can fetch it while this node runs", "state", b.changes.State)
	}
}

// add spreads a change of this node. It copies the change, and does not wait.
func (p *spreader) add(state string, change []byte) {
	p.mu.Lock()
	b := p.gathered[state]
	if b == nil {
		b = p.newBatch(wire.Changes{State: state, Origin: p.sharer.self.ID})
		p.gathered[state] = b
	}
	p.queued -= len(b.changes.List)
	b.changes.List = wire.AppendChange(b.changes.List, change)
	p.queued += len(b.changes.List)

	full := len(b.changes.List) >= batchSize
	if full {
		delete(p.gathered, state)
	} else if !p.gathering {
		p.gathering = p.sharer.crew.Start(p.sendGathered)
	}
	p.mu.Unlock()
	if full {
		p.route(b, arc{p.sharer.self.ID, wholeRing})
	}
}

// sendGathered runs until gatherTime passes without a change.
func (p *spreader) sendGathered() {
	for {
		p.mu.Lock()
		batches := slices.Collect(maps.Values(p.gathered))
		clear(p.gathered)
		p.gathering = len(batches) > 0
		p.mu.Unlock()
		if len(batches) == 0 {
			return
		}
		for _, b := range batches {
			p.route(b, arc{p.sharer.self.ID, wholeRing})
		}
		await.Sleep(p.sharer.ctx, gatherTime)
	}
}

// forward passes a peer's changes on to the arc that they name. They must not be changed afterwards.
func (p *spreader) forward(changes wire.Changes) {
	a := arc{p.sharer.self.ID, changes.Span}
	if a.span == 0 {
		return
	}
	p.mu.Lock()
	b := p.newBatch(changes)
	p.mu.Unlock()
	p.route(b, a)
}

// route hands a batch to the links that cover an arc, and ends the caller's hold on it.
func (p *spreader) route(b *batch, a arc) {
	s, state := p.sharer, b.changes.State
	var all ring
	if sh := s.byName(state); sh != nil {
		all = sh.peers()
	} else {
		all = newRing(s.cluster.Peers(state))
	}
	peers := slices.DeleteFunc(all.within(a), func(peer Peer) bool { return peer.Instance == b.changes.Origin })
	ownOfLeaf := b.changes.Origin == s.self.ID && a.span == wholeRing && s.cluster.Self(state).Leaf

	p.mu.Lock()
	defer p.mu.Unlock()
	hops := split(a, peers, p.forwards)
	if i := slices.IndexFunc(peers, p.forwards); ownOfLeaf && i >= 0 { // its link carries a change only once
		hops = []hop{{to: peers[i], span: wholeRing}}
	}
	for _, h := range hops {
		b.sent = true
		p.deliver(b, h)
	}
	p.release(b)
	p.shed()
}

// forwards reports whether a peer is fit to pass changes on. p.mu is held.
func (p *spreader) forwards(peer Peer) bool {
	return peer.Writes && !peer.Leaf && !p.hasFailed(peer, doubtTime)
}

// hasFailed reports whether the link to a peer has failed within that time. p.mu is held.
func (p *spreader) hasFailed(peer Peer, within time.Duration) bool {
	at, ok := p.failed[peer.Instance]
	return ok && time.Since(at) < within
}

// noteFailure follows the failure of the link to a peer. p.mu is held.
func (p *spreader) noteFailure(peer Peer) {
	maps.DeleteFunc(p.failed, func(_ uint64, at time.Time) bool { return time.Since(at) >= doubtTime })
	p.failed[peer.Instance] = time.Now()
}

// shed ends the links that are furthest behind, until the batches fit maxQueued. p.mu is held.
func (p *spreader) shed() {
	for p.queued > maxQueued && len(p.links) > 0 {
		slowest := slices.MaxFunc(slices.Collect(maps.Values(p.links)), func(a, b *link) int { return a.behind - b.behind })
		if slowest.behind == 0 {
			return
		}
		p.sharer.log.Warn("a peer takes the changes of shared states too slowly; it will fetch what it lacks",
			"peer", slowest.peer.Name, "behind", slowest.behind)
		p.noteFailure(slowest.peer)
		for _, d := range p.end(slowest) {
			p.release(d.batch)
		}
	}
}

// flush waits until the batches that are on their way have been taken by the next nodes, or cannot be.
// It reports false if ctx ends first.
func (p *spreader) flush(ctx context.Context) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	waiting := slices.Collect(maps.Keys(p.batches))
	return p.settled.Await(&p.mu, ctx.Done(), p.sharer.ctx.Done(), func() bool {
		waiting = slices.DeleteFunc(waiting, func(b *batch) bool { return b.holders == 0 })
		return len(waiting) == 0
	})
}
