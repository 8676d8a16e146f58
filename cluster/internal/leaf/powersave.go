package leaf

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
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

// sleep waits for the next tick of homeconn.PowerSaveInterval if this leaf is in sleep mode. It reports whether it waited.
func (l *Leaf) sleep(ctx context.Context) bool {
	return l.sleepFor(ctx, l.Clock.Until(homeconn.PowerSaveInterval))
}

// sleepUnless is like sleep, but returns early once isOver returns true. It polls isOver every heartbeat interval,
// because the node wakes that often anyway.
func (l *Leaf) sleepUnless(ctx context.Context, isOver func() bool) {
	end := l.Clock.After(time.Now(), homeconn.PowerSaveInterval)
	for time.Now().Before(end) && ctx.Err() == nil && !isOver() {
		if !l.sleepFor(ctx, min(time.Until(end), l.Clock.Until(l.Clock.Heartbeat))) {
			return
		}
	}
}

func (l *Leaf) sleepFor(ctx context.Context, span time.Duration) bool {
	ended := l.sleepEnded.Next()
	if !l.IsSleeping() {
		return false
	}
	select {
	case <-time.After(span):
	case <-ended:
	case <-ctx.Done():
	}
	return true
}

func (l *Leaf) beEagerLocked() {
	l.eagerUntil = time.Now().Add(eagerTime)
	l.sleepEnded.Notify()
	if l.phaseLocked() == phaseEager {
		// No home remains, so retry all members and seeds now.
		l.resetBackoffsLocked()
		l.Roster.RequestRejoin()
	}
}

// IsSleeping reports whether this leaf is in sleep mode: it is in phaseLazy, and either saves power or has no route.
func (l *Leaf) IsSleeping() bool {
	l.Roster.RLock()
	maySleep := l.phaseLocked() == phaseLazy
	noRoute := len(l.tried) > 0
	for _, t := range l.tried {
		noRoute = noRoute && sockerr.NoRoute(t.err)
	}
	l.Roster.RUnlock()
	if !maySleep {
		return false
	}

	// Also require that the host has no default route. A router without an uplink causes the same error, but the host
	// is not notified when that uplink returns.
	return l.SavePower || noRoute && l.IsWatched() && !seeds.HasDefaultRoute()
}

// NoteNetworkChange is called when the host's network changes, and after a suspend.
func (l *Leaf) NoteNetworkChange() {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	l.beEagerLocked()
	l.Conns.CheckLocked()
}
