package broadcast

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A feed cannot deliver if its carrier has stopped, cannot reach the node or does not know it yet, and a home cannot
// deliver to a leaf that is offline. One mechanism repairs all of that. A node notices that it lacks messages by a gap
// in a sender's numbers, or because a member's digest differs from its own. It then fetches them from that member's log,
// along with each sender's highest number (repair_fetch.go). What no member supplies in time is counted as missed.

const (
	// A gap is given up once it has not shrunk for gapPatience, and a member has sent all that it has. If no fetch
	// completes, it is given up after maxGapPatience.
	gapPatience    = 5 * time.Second
	maxGapPatience = 30 * time.Second

	// The pause after a fetch doubles from minRepairPause while fetches bring nothing new. While there is a gap, it is at
	// most gapRepairPause.
	minRepairPause = 100 * time.Millisecond
	gapRepairPause = time.Second
	maxRepairPause = 4 * time.Second

	// spreadCount is the number of members to which a node offers the messages that it fetched, if their sender is gone.
	spreadCount = 3
)

var errLost = errors.New("they did not arrive, and no member has them any more")

// repairs holds a pending request to fetch. It is safe for concurrent use.
type repairs struct {
	wake     chan struct{}
	isWanted atomic.Bool
	source   atomic.Uint64 // the instance of the member to ask, or 0 for any
}

// compare implements wiring.GossipConsumer.Compare. A leaf gets too few digests to wait for an exact one.
func (b *Broadcaster) compare(member, digest uint64) {
	if digest != b.ledger.digest() || digest&wiring.InexactDigest != 0 && !b.port.Peers().IsCarrier {
		b.repairs.request(member)
	}
}

func (r *repairs) request(source uint64) {
	r.source.Store(source)
	r.isWanted.Store(true)
	await.Signal(r.wake)
}

// repair fetches missing messages until the Broadcaster is closed.
func (b *Broadcaster) repair() {
	sources := newRotation()
	pause := await.Backoff{Min: minRepairPause, Max: maxRepairPause}
	for b.ctx.Err() == nil {
		hasGap, needsRepair := b.ledger.gapState()
		switch {
		case b.repairs.isWanted.Swap(false) || needsRepair:
			sources.prefer(b.repairs.source.Swap(0))
			if b.repairOnce(sources) {
				pause.Reset()
			}
		case !hasGap:
			if b.awaitRepair() > maxRepairPause {
				pause.Reset()
			}
			continue
		}
		delay := pause.Next()
		if hasGap {
			delay = min(delay, gapRepairPause)
		}
		await.Sleep(b.ctx, delay)
	}
}

// awaitRepair waits until a repair may be needed, and returns how long that took.
func (b *Broadcaster) awaitRepair() time.Duration {
	start := time.Now()
	select {
	case <-b.repairs.wake:
	case <-b.ledger.gaps:
	case <-b.ctx.Done():
	}
	return time.Since(start)
}

// repairOnce fetches from one member, and then counts what is lost. It reports whether the member had anything new.
func (b *Broadcaster) repairOnce(sources *rotation) (isUseful bool) {
	peers := b.port.Peers()
	patience := maxGapPatience
	var f fetched
	switch source := sources.pick(peers); {
	case !source.IsAlive:
		b.repairs.isWanted.Store(true) // an offer can arrive before the member list
	case !source.IsOutdated:
		var err error
		f, err = b.fetch(source)
		sources.noteResult(source, err)
		if err == nil {
			patience = gapPatience
		} else {
			b.log.Debug("cannot fetch best-effort broadcasts", slog.String("peer", source.Name), slog.Any("err", err))
		}
		// A leaf whose homes forward no broadcasts has to keep asking.
		needsMore := err != nil || !peers.IsCarrier && !sources.hasBroadcaster(peers, true)
		b.repairs.isWanted.CompareAndSwap(false, needsMore && sources.hasBroadcaster(peers, false))
		if hasGap, _ := b.ledger.gapState(); hasGap && !f.hasMessages {
			sources.avoid(source)
		}
	}
	if f.hasOrphans && peers.IsCarrier {
		b.spread(peers)
	}
	missed := b.ledger.closeGaps(patience)
	if f.hasNumbers || len(missed) > 0 {
		b.port.OfferToLeaves()
	}
	for name, count := range missed {
		if b.handler != nil && name != b.self {
			b.noteMissed(name, count, errLost)
		}
	}
	return f.hasMessages || f.hasNumbers
}

// spread offers what this node knows to a few members.
func (b *Broadcaster) spread(peers *wiring.GossipPeers) {
	left := spreadCount
	for _, peer := range peers.ByInstance { // in random order
		if left > 0 && peer.IsAlive {
			b.port.Offer(wiring.GossipPeer{}, peer)
			left--
		}
	}
}
