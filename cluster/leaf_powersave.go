package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// A leaf without a home dials every second, since nothing tells it when a far link is back. It rests between its
// attempts in two cases: its host has no route and will report a new one, or it saves power.

const (
	eagerTime = 10 * time.Second // of attempts after the loss of a home, and after a change of the network or the identity
	wakeTime  = 2 * attemptGap   // of attempts between two rests, at least
)

// sleep waits for the next powerSaveInterval if this leaf is resting, and reports whether it was.
func (h *homes) sleep(ctx context.Context) bool {
	return h.sleepFor(ctx, h.node.ticker.Until(powerSaveInterval))
}

// sleepUnless is a rest that also ends when isOver, which is asked at each beat. watchLoad wakes the process then anyway.
func (h *homes) sleepUnless(ctx context.Context, isOver func() bool) {
	n := h.node
	end := n.ticker.After(time.Now(), powerSaveInterval)
	for time.Now().Before(end) && ctx.Err() == nil && !isOver() {
		if !h.sleepFor(ctx, min(time.Until(end), n.ticker.Until(n.settings.heartbeatInterval()))) {
			return
		}
	}
}

func (h *homes) sleepFor(ctx context.Context, span time.Duration) bool {
	ended := h.sleepEnded.Next()
	if !h.isSleeping() {
		return false
	}
	select {
	case <-time.After(span):
	case <-ended:
	case <-ctx.Done():
	}
	return true
}

// beEager ends a rest and puts off the next one, since an attempt may now succeed.
func (h *homes) beEager() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.beEagerLocked()
}

// beEagerLocked is beEager while Node.mu is held.
func (h *homes) beEagerLocked() {
	h.eagerUntil = time.Now().Add(eagerTime)
	h.sleepEnded.Notify()
	if h.phaseLocked() == phaseEager {
		// No home is left, so members and seeds are all worth an attempt now.
		h.resetBackoffsLocked()
		h.node.joiner.wakeRejoin()
	}
}

// isSleeping reports whether this node is a leaf in one of the two cases, and no longer eager.
func (h *homes) isSleeping() bool {
	n := h.node
	n.mu.RLock()
	maySleep := h.phaseLocked() == phaseLazy
	noRoute := len(h.tried) > 0
	for _, t := range h.tried {
		noRoute = noRoute && sockerr.NoRoute(t.err)
	}
	n.mu.RUnlock()
	if !maySleep {
		return false
	}

	// A router without an uplink causes the same error, and the host does not see the end of that.
	return n.savesPower() || noRoute && n.host.isWatched() && !seeds.HasDefaultRoute()
}

// noteNetworkChange follows a change of the host's network, or a sleep, after which it may be another one.
func (h *homes) noteNetworkChange() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.beEagerLocked()
	h.checkLocked()
}

// A leaf with Config.SavePower rests between its beats. Its hello tells each home for how long. Whenever it needs its
// homes or has a reason to doubt them, it beats at once, and then judges them as fast as any leaf does.

// powerSaveInterval is the time between the beats of such a leaf. It is within the maxHeartbeatInterval of every release, and within the
// 30 s after which strict routers and proxies forget a connection.
const powerSaveInterval = 24 * time.Second

// checkSavePower rejects the setting for a node that can never be a leaf.
func (s *settings) checkSavePower() error {
	switch {
	case !s.SavePower:
		return nil
	case s.Leaf == LeafNever:
		return errors.New("applies only to a leaf, but leaf mode is disabled; remove one of the two settings")
	case s.identity == nil:
		return fmt.Errorf("applies only to a leaf, but %w; %s", ErrLeafNeedsIdentity, adviceIdentity)
	}
	return nil
}

// checkLocked has a leaf that saves power find out now whether its homes still answer. Node.mu is held.
func (h *homes) checkLocked() {
	for _, hc := range h.conns {
		hc.conn.Check()
	}
}
