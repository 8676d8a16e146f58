package share

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

const (
	// stuckTime is how long a link may go without an acknowledgment before its changes no longer count as in transit.
	stuckTime = 3 * time.Second

	// minBacklog is the number of bytes that a link may always queue, even if memory is short.
	minBacklog = 4 * batchSize

	// After a link fails, its peer is not dialed for redialTime, and is not used as a forwarder for suspectTime.
	redialTime  = time.Second
	suspectTime = 15 * time.Second
)

// spreader sends the changes of all states down their trees.
type spreader struct {
	sharer *Sharer

	mu        sync.Mutex
	gathered  map[*Shared]bool // states with local changes that are not sent yet
	gathering bool             // sendRegularly is running
	number    uint64           // latest sequence number of a local batch
	serial    uint64           // serial of the latest batch
	open      map[uint64]int   // number of live copies of each batch, by serial
	memory    budget.Account   // memory used by the batches
	settled   await.Notifier   // notified when a batch is released
	links     map[uint64]*link // by instance
	failed    map[uint64]time.Time
}

func (p *spreader) init(s *Sharer) {
	p.sharer = s
	p.gathered = make(map[*Shared]bool)
	p.open = make(map[uint64]int)
	p.links = make(map[uint64]*link)
	p.failed = make(map[uint64]time.Time)
}

func (p *spreader) load() (links, queued int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.links), p.memory.Held()
}

// forward forwards a peer's changes to the arc that they specify. sh is nil if this node does not share their state.
func (p *spreader) forward(sh *Shared, arrived wire.Batch) {
	a := arc{p.sharer.self.ID, arrived.Span}
	if len(p.receivers(arrived.State, arrived.Origin, a)) == 0 {
		return
	}
	changes, size := make([]*change, len(arrived.Changes)), 0
	for i, bytes := range arrived.Changes {
		changes[i] = newChange(sh, bytes)
		size += len(bytes)
	}
	p.mu.Lock()
	p.shedForLocked(size)
	b := p.newBatchLocked(arrived.State, arrived.Origin, arrived.Numbers)
	for _, c := range changes {
		p.putLocked(b, c)
	}
	p.mu.Unlock()
	p.route(b, a)
}

func (p *spreader) receivers(state string, origin uint64, a arc) []Peer {
	var all ring
	if sh := p.sharer.byName(state); sh != nil {
		all = sh.peers()
	} else {
		all = newRing(p.sharer.cluster.Peers(state))
	}
	return slices.DeleteFunc(all.within(a), func(peer Peer) bool { return peer.Instance == origin })
}

// route queues a batch on the links that cover an arc, and releases it.
func (p *spreader) route(b *batch, a arc) {
	s := p.sharer
	peers := p.receivers(b.state, b.origin, a)
	ownOfLeaf := b.origin == s.self.ID && a.span == wholeRing && s.cluster.Self(b.state).Leaf

	p.mu.Lock()
	defer p.mu.Unlock()
	hops := split(a, peers, p.forwardsLocked)
	// To save bandwidth, a leaf sends its own changes to a single forwarder, which covers the whole ring.
	if i := slices.IndexFunc(peers, p.forwardsLocked); ownOfLeaf && i >= 0 {
		hops = []hop{{to: peers[i], span: wholeRing}}
	}
	for _, h := range hops {
		p.deliverLocked(b, h)
	}
	p.releaseLocked(b)
}

// forwardsLocked requires p.mu.
func (p *spreader) forwardsLocked(peer Peer) bool {
	return peer.canForward() && !p.hasFailedLocked(peer, suspectTime)
}

// hasFailedLocked requires p.mu.
func (p *spreader) hasFailedLocked(peer Peer, within time.Duration) bool {
	at, ok := p.failed[peer.Instance]
	return ok && time.Since(at) < within
}

// noteFailureLocked requires p.mu.
func (p *spreader) noteFailureLocked(peer Peer) {
	maps.DeleteFunc(p.failed, func(_ uint64, at time.Time) bool { return time.Since(at) >= suspectTime })
	p.failed[peer.Instance] = time.Now()
}

// shedForLocked closes the links with the largest backlogs until there is memory for a batch of the given size. Their
// peers will fetch what they missed. p.mu is held.
func (p *spreader) shedForLocked(bytes int) {
	const spare = 64 << 10 // more than an account reserves in advance, so that the shared budget is consulted
	for !p.memory.Fits(bytes + spare) {
		var slowest *link
		most := minBacklog
		for _, l := range p.links {
			if backlog := l.backlog(); backlog > most {
				slowest, most = l, backlog
			}
		}
		if slowest == nil {
			// No link is far enough behind, so let the batch exceed the memory limit.
			return
		}
		p.sharer.log.Warn("a peer receives shared state changes too slowly; it will fetch the missed changes later",
			"peer", slowest.peer.Name, "behind", most)
		p.noteFailureLocked(slowest.peer)
		for _, b := range p.endLocked(slowest) {
			p.releaseLocked(b)
		}
	}
}

// inTransit returns the origins whose changes to a state are being sent to a peer. It maps each to the last sequence
// number before those changes.
func (p *spreader) inTransit(state string, peer uint64) map[uint64]uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.links[peer]
	if l == nil || l.isEmpty() || time.Since(l.moved) >= stuckTime {
		return nil
	}
	before := make(map[uint64]uint64)
	for _, b := range l.unanswered() {
		if least, ok := before[b.origin]; b.state == state && (!ok || b.numbers.From < least) {
			before[b.origin] = b.numbers.From
		}
	}
	return before
}

func (p *spreader) awaitDelivery(ctx context.Context, state string, peer uint64) {
	backoff := await.Backoff{Min: time.Millisecond, Max: settleTime} // poll, because nothing signals that a link is stuck
	for {
		if _, ok := p.inTransit(state, peer)[p.sharer.self.ID]; !ok || !backoff.Sleep(ctx) {
			return
		}
	}
}

func (p *spreader) flush(ctx context.Context) bool {
	p.sendGathered()
	p.mu.Lock()
	defer p.mu.Unlock()
	waiting := slices.Collect(maps.Keys(p.open))
	return p.settled.Await(&p.mu, ctx.Done(), p.sharer.ctx.Done(), func() bool {
		for len(waiting) > 0 && p.open[waiting[0]] == 0 {
			waiting = waiting[1:]
		}
		return len(waiting) == 0
	})
}
