package broadcast

import (
	"context"
	"maps"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A leaf or an observer hands its messages over to one member, which becomes their carrier. That member acknowledges a
// batch once a second member has it, so that an acknowledged message survives the crash of either. Until then, the
// sender keeps the batch, and may try another member.

const (
	handoverFeed = 0 // the key of the handover feed in outgoing.feeds; no instance has this ID

	// A handover may take handoverTimeout plus ackTime. That doubles with each timeout, up to maxHandoverTimeout.
	handoverTimeout    = time.Second
	maxHandoverTimeout = 30 * time.Second
)

var errNotCarrier = malformed("the node is no member, so it cannot carry broadcasts")

// handOver sends the first entries of a backlog to their carrier, and returns their number. If that fails, it chooses
// another carrier.
func (o *outgoing) handOver(f *feed, work backlog) (count int, err error) {
	timeout := await.Backoff{Min: handoverTimeout, Max: maxHandoverTimeout}.After(f.timeouts)
	ctx, cancel := context.WithTimeout(o.ctx, timeout+o.ackTime(work.peer))
	defer cancel()
	// An outdated member ignores the token, but carries the unsettled messages of a carrier that it does not know.
	work.header.token, work.header.carrier, work.header.settled = handoverToken, ^o.b.inst, 0
	start := time.Now()
	count, err = o.sendBatch(ctx, f, work)
	if ctx.Err() != nil {
		f.timeouts++
	} else if time.Since(start) < handoverTimeout/2 {
		f.timeouts = 0
	}
	if err != nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.carriers.noteFailure(work.peer)
		o.peers = nil // makes the update choose again
		o.updateFeedsLocked()
	}
	return count, err
}

// takeOver carries the messages of a handover, and waits until their sender may send more.
func (b *Broadcaster) takeOver(ctx context.Context, in *intake) error {
	if !b.port.Peers().IsCarrier {
		return errNotCarrier
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.outgoing.ctx, cancel)()
	paced := time.Now().Add(b.port.PaceCarried(len(in.fresh)))
	if !b.outgoing.awaitConfirmed(ctx, b.carry(in)) {
		return errNotBegun
	}
	await.Sleep(ctx, time.Until(paced))
	return nil
}

// carry adds the new messages of in to the outgoing log, and returns the position that follows them.
func (b *Broadcaster) carry(in *intake) (end uint64) {
	b.count(&b.stats.GossipRelayed, len(in.fresh))
	b.count(&b.stats.RelaysDropped, in.invalid)
	return b.outgoing.add(in.fresh...)
}

// awaitConfirmed waits until some member has the entries before position, or no live member is left to send them to. It
// returns false if ctx is done first, or this node stops.
func (o *outgoing) awaitConfirmed(ctx context.Context, position uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	isDone := func() bool { return o.confirmed >= position || o.fastestLocked() == nil }
	return o.progress.Await(&o.mu, ctx.Done(), nil, isDone) && o.peers.IsCarrier
}

// A rotation chooses a live member to call. It prefers members whose last call did not fail, then those that are not
// outdated, then its last choice, and then the homes of this node. It is not safe for concurrent use.
type rotation struct {
	last   uint64
	failed map[uint64]bool
}

// pick returns the zero value if no member is alive.
func (r *rotation) pick(peers *wiring.GossipPeers) (best wiring.GossipPeer) {
	maps.DeleteFunc(r.failed, func(instance uint64, _ bool) bool { return !peers.ByInstance[instance].IsAlive })
	bestRank := -1
	for _, peer := range peers.ByInstance { // in random order
		rank := 0
		for _, isGood := range []bool{!r.failed[peer.Instance], !peer.IsOutdated, peer.Instance == r.last, peer.IsHome} {
			rank *= 2
			if isGood {
				rank++
			}
		}
		if peer.IsAlive && rank > bestRank {
			best, bestRank = peer, rank
		}
	}
	if r.failed[best.Instance] || best.IsOutdated {
		clear(r.failed) // all have been tried
	}
	r.last = best.Instance
	return best
}

// prefer makes the member with the given instance the next choice, if it is alive.
func (r *rotation) prefer(instance uint64) {
	r.last = instance
	delete(r.failed, instance)
}

func (r *rotation) noteFailure(peer wiring.GossipPeer) {
	if r.failed == nil {
		r.failed = make(map[uint64]bool)
	}
	r.failed[peer.Instance], r.last = true, 0
}
