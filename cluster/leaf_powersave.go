package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// A leaf without a home dials every second, because nothing notifies it when a remote link recovers. It sleeps
// between attempts in two cases: if its host has no route and the OS will report a new one, or if it has
// Config.SavePower.

const (
	eagerTime = 10 * time.Second // how long a leaf keeps dialing after it loses a home, or after the network or identity changes
	wakeTime  = 2 * attemptGap   // minimum time spent dialing between two sleeps
)

// sleep waits for the next powerSaveInterval tick if this leaf is in sleep mode. It reports whether it waited.
func (h *homes) sleep(ctx context.Context) bool {
	return h.sleepFor(ctx, h.node.ticker.Until(powerSaveInterval))
}

// sleepUnless is like sleep, but returns early once isOver returns true. It polls isOver every heartbeat interval,
// because watchLoad wakes the process that often anyway.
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

// beEager interrupts any sleep and postpones the next one, because an attempt may now succeed.
func (h *homes) beEager() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.beEagerLocked()
}

// Node.mu is held.
func (h *homes) beEagerLocked() {
	h.eagerUntil = time.Now().Add(eagerTime)
	h.sleepEnded.Notify()
	if h.phaseLocked() == phaseEager {
		// No home remains, so retry all members and seeds now.
		h.resetBackoffsLocked()
		h.node.joiner.wakeRejoin()
	}
}

// isSleeping reports whether this leaf is in sleep mode: it is in phaseLazy, and either saves power or has no route.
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

	// Also require that the host has no default route. A router without an uplink causes the same error, but the host
	// is not notified when that uplink returns.
	return n.savesPower() || noRoute && n.host.isWatched() && !seeds.HasDefaultRoute()
}

// noteNetworkChange is called when the host's network changes, and after a suspend.
func (h *homes) noteNetworkChange() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.beEagerLocked()
	h.checkLocked()
}

// A leaf with Config.SavePower sends heartbeats at a long interval, which it announces in its hello. When it needs
// its homes or suspects a problem, it sends a heartbeat immediately, and then detects a failure as quickly as any
// other leaf.

// powerSaveInterval is the heartbeat interval with Config.SavePower. It is below the maxHeartbeatInterval of every
// release, and below the 30 s after which strict routers and proxies drop an idle connection.
const powerSaveInterval = 24 * time.Second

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

// checkLocked makes a leaf that saves power check immediately whether its homes are responsive. Node.mu is held.
func (h *homes) checkLocked() {
	for _, hc := range h.conns {
		hc.conn.Check()
	}
}
