package cluster

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/sockerr"
)

// A leaf without a home dials every second, since nothing tells it when a far link is back. It rests between its
// attempts in two cases: its host has no route and will report a new one, or it saves power.

const (
	eagerTime = 10 * time.Second // of attempts before the first rest, and after each change of the network
	wakeTime  = 2 * attemptGap   // of attempts between two rests, at least
)

// rest waits if a rest is due, and returns when the next one is.
func (h *homes) rest(due time.Time) (next time.Time) {
	n := h.node
	if time.Now().Before(due) {
		return due
	}
	n.mu.RLock()
	online := h.isOnline()
	listed := n.vouching.nextChange() // rejoin may find a home at a seed
	n.mu.RUnlock()
	if online {
		return time.Now().Add(eagerTime)
	}
	if !h.isResting() {
		return due
	}
	select {
	case <-time.After(n.timing.rhythm.Until(restBeat)):
		return time.Now().Add(wakeTime)
	case <-h.wakeRest:
		n.joiner.wakeRejoin()
	case <-listed:
	case <-n.ctx.Done():
	}
	return time.Now().Add(eagerTime)
}

// endRest ends the present rest, or else the next one, since an attempt may now succeed.
func (h *homes) endRest() { trySend(h.wakeRest, struct{}{}) }

// awaitNetwork lets other attempts rest with those of seek.
func (h *homes) awaitNetwork(ctx context.Context) {
	select {
	case <-time.After(h.node.timing.rhythm.Until(restBeat)):
	case <-h.node.host.nextChange():
	case <-ctx.Done():
	}
}

// isResting reports whether this node is a leaf in one of the two cases.
func (h *homes) isResting() bool {
	n := h.node
	n.mu.RLock()
	hasLostAll := h.lodged && h.isHomeless()
	noRoute := len(h.tried) > 0
	for _, t := range h.tried {
		noRoute = noRoute && sockerr.NoRoute(t.err)
	}
	n.mu.RUnlock()
	if !hasLostAll {
		return false
	}

	// A router without an uplink causes the same error, and the host does not see the end of that.
	return n.savesPower() || noRoute && n.host.isWatched() && !seeds.HasDefaultRoute()
}

// noteNetworkChange follows a change of the host's network, or a sleep, after which it may be another one.
func (h *homes) noteNetworkChange() {
	h.endRest()
	h.node.mu.RLock()
	defer h.node.mu.RUnlock()
	h.checkLocked()
}
