package cluster

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// A leaf normally counts as alive while a home reports it. Direct traffic counts too, as do answers from a leaf on the
// same site, so that losing a home or an uplink does not fail a working peer.

const (
	// silentBeats is after how many beats without a byte such an instance has failed.
	silentBeats = 4

	// returnTime is for how long after its last byte a further one lists it as alive again.
	returnTime = time.Minute

	// neighbourPause, for each such instance, spreads the handshakes of a large site.
	neighbourPause = 100 * time.Millisecond
)

// failUnheardLocked lists an instance that has lost the word of homes as failed, unless it shows life by itself.
// Node.mu is held.
func (pr *presence) failUnheardLocked(key string) {
	n := pr.node
	r := n.table.Get(key)
	cutOff := n.publisher.saysLeafLocked() && !n.homes.isOnlineLocked()
	switch {
	case !r.Alive() || !pr.isVouchedForLocked(r) || pr.listening[key] != nil:
		// It is gone already, memberlist judges it by now, or listenFor does.
	case r.Observer || !r.Leaf && !cutOff: // a home has made its own checks of that member
		n.storeLocked(r.With(roster.Failed))
	default:
		// A leaf may still have direct connections. So may a member, if it is this node that has lost its homes.
		ctx, stop := context.WithCancel(n.ctx)
		pr.listening[key] = stop
		n.spawn(func() { pr.listenFor(ctx, r, cutOff) })
	}
}

// stopListeningLocked hands an instance back to the word of homes. Node.mu is held.
func (pr *presence) stopListeningLocked(key string) {
	if stop := pr.listening[key]; stop != nil {
		stop()
		delete(pr.listening, key)
	}
}

// listenFor judges r by its own signs of life, until stopListeningLocked. While homes answer, the first verdict waits for
// no dial and counts no bytes from before their word ended. So a crash is noticed no later.
func (pr *presence) listenFor(ctx context.Context, r *roster.Record, cutOff bool) {
	n := pr.node
	isNeighbour := func() bool { return r.Leaf && n.isLeaf() && n.dialer.IsNeighbour(ctx, r) }
	isHeard := func() bool { return n.dialer.hasHeard(r, silentBeats*n.timing.beat()) }
	alive := n.dialer.hasHeard(r, pr.grace()) || cutOff && isNeighbour()
	for {
		heardLately := n.dialer.hasHeard(r, returnTime)
		pause := pr.applySigns(ctx, r.Key, alive, heardLately)
		if !await.Sleep(ctx, pause) {
			return
		}
		if !alive && !heardLately {
			// Nothing suggests a quick return, so a resting leaf does not dial for it at each beat.
			n.homes.restUnless(ctx, isHeard)
		}
		alive = isHeard() || isNeighbour()
	}
}

// applySigns lists an instance as alive or failed, and returns the pause before the next verdict. A neighbour that
// has failed may wake up, and a connection may move again. Without a home nobody else would tell.
func (pr *presence) applySigns(ctx context.Context, key string, alive, heardLately bool) time.Duration {
	n := pr.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch r := n.table.Get(key); {
	case ctx.Err() != nil:
		// stopListeningLocked was called while the signs were gathered.
	case r == nil || r.Status == roster.Left || r.CertificateErr != nil || !pr.isVouchedForLocked(r) || pr.hasVoucherLocked(key):
		// The instance is gone for good, or memberlist or a home judges it again.
		pr.stopListeningLocked(key)
	case alive && !n.isReplacedLocked(r):
		if !r.Alive() {
			n.applyLocked(r.With(roster.Alive))
		}
	default:
		if r.Alive() {
			n.storeLocked(r.With(roster.Failed))
		}
		if !r.Leaf || !n.homes.isHomelessLocked() || len(n.dialer.Candidates(r)) == 0 && !heardLately {
			// A home will tell of its return, or this node has no way to notice one.
			pr.stopListeningLocked(key)
		}
	}
	return pace.Jitter(max(n.timing.beat(), time.Duration(len(pr.listening))*neighbourPause))
}
