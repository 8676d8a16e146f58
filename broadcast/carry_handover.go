package broadcast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A leaf or an observer hands its messages over to one member, which becomes their carrier. That member acknowledges a
// batch once a second member has it, so that an acknowledged message survives the crash of either. Until then, the
// sender keeps the batch, and tries other members.

const (
	handoverFeed = 0 // the key of the handover feed in outgoing.feeds; no instance has this ID

	// A handover may take handoverTimeout, plus handoverTrips times ackTime for the dial and the carrier's own send. The
	// first part doubles with each timeout, up to maxHandoverTimeout.
	handoverTimeout    = 2 * time.Second
	handoverTrips      = 4
	maxHandoverTimeout = 30 * time.Second
)

var (
	errNotCarrier  = malformed("the node is no member, so it cannot carry broadcasts")
	errOnlyCarrier = errors.New("the carrier has the messages, but reaches no other member")
)

// handOver sends the first entries of a backlog to their carrier, and returns their number. If that fails, it chooses
// another carrier.
func (o *outgoing) handOver(f *feed, work backlog) (count int, err error) {
	timeout := await.Backoff{Min: handoverTimeout, Max: maxHandoverTimeout}.After(f.timeouts)
	ctx, cancel := context.WithTimeout(o.ctx, timeout+handoverTrips*o.ackTime(work.peer))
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
	o.mu.Lock()
	defer o.mu.Unlock()
	o.carriers.noteResult(work.peer, err)
	if errors.Is(err, errOnlyCarrier) {
		o.confirmed = max(o.confirmed, work.header.first+uint64(count))
	}
	if err != nil {
		o.peers = nil // makes the update choose again
		o.updateFeedsLocked()
	}
	return count, err
}

// takeOver carries the messages of a handover, and waits until their sender may send more.
func (b *Broadcaster) takeOver(ctx context.Context, in *intake) (reply []byte, err error) {
	if !b.port.Peers().IsCarrier {
		return nil, errNotCarrier
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.outgoing.ctx, cancel)()
	paced := time.Now().Add(b.port.PaceCarried(len(in.fresh)))
	if !b.outgoing.awaitSecondMember(ctx, b.carry(in)) {
		return []byte{1}, nil
	}
	await.Sleep(ctx, time.Until(paced))
	return nil, nil
}

// carry adds the new messages of in to the outgoing log, and returns the position that follows them.
func (b *Broadcaster) carry(in *intake) (end uint64) {
	b.count(&b.stats.GossipRelayed, len(in.fresh))
	b.count(&b.stats.RelaysDropped, in.invalid)
	return b.outgoing.add(in.fresh...)
}

// awaitSecondMember waits until some member has the entries before position, or no live member takes broadcasts. It
// returns false if all members are silent, ctx is done, or this node stops.
func (o *outgoing) awaitSecondMember(ctx context.Context, position uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	isDone := func() bool { return o.confirmed >= position || o.fastestLocked() == nil }
	o.progress.Await(&o.mu, ctx.Done(), nil, func() bool { return isDone() || o.isSilentLocked(time.Now()) })
	return isDone() && o.peers.IsCarrier
}

// expiredReport describes this node's own messages that expired before a member had them. Members cannot fetch from a
// leaf, so they would otherwise learn of that loss only from a later message.
func (o *outgoing) expiredReport() report {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.expired.number == 0 {
		return report{}
	}
	return report{
		Name: o.b.self, Instance: o.b.inst, Highest: o.expired.number, Latest: uint64(o.expired.at.UnixNano()),
		Old: o.expired.number, OldAge: time.Since(o.expired.at),
	}
}
