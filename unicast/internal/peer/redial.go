package peer

import (
	"errors"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp"
)

const (
	// Pauses double from redialMin to redialMax, and count from the start of a dial. The kernel repeats its SYN after a
	// second, so a peer that becomes reachable is found within about two seconds.
	redialMin = 100 * time.Millisecond
	redialMax = 2 * time.Second

	// For an overloaded member of a large fleet, the longest pause is windowsPerDelay of the windows that the homes
	// announce, up to maxFleetDelay. fleetDelayRange is its ratio to the first pause.
	windowsPerDelay = 6
	maxFleetDelay   = time.Minute
	fleetDelayRange = 32

	// A report of overload is not authenticated, so the relays are tried despite it after every failuresPerRelayTry failures.
	failuresPerRelayTry = 8
)

var redialBackoff = await.Backoff{Min: redialMin, Max: redialMax}

// schedule decides when the links to one endpoint of a peer dial again.
//
// The leaves of a fleet tend to dial one member together, for example a collector that has restarted. If thousands of them
// redialed every redialMax, the member would spend all its time on connections that their dialers have already given up.
// The pauses therefore grow further once the member seems overloaded. Silence counts as overload only while a home
// answers. Otherwise this node's own uplink may be down, and the end of that outage must be noticed quickly.
type schedule struct {
	endpoint     codec.Endpoint
	failures     int // since the schedule started, or since isOverloaded was set
	isOverloaded bool
	next         time.Time
	err          error // of the latest failure
}

// scheduleLocked returns the schedule for the link's endpoint. It starts anew if the peer has restarted or moved, or if
// nothing has failed for a long time. pool.mu is held for writing.
func (l *Link) scheduleLocked() *schedule {
	s := &l.peer.schedules[l.kind.endpoint()]
	if s.endpoint != l.Endpoint || s.failures > 0 && time.Since(s.next) > maxFleetDelay {
		*s = schedule{endpoint: l.Endpoint}
	}
	return s
}

// maxRedialDelay exceeds redialMax only on a leaf of a large fleet. A leaf's homes limit the connections to it.
func (l *Link) maxRedialDelay() time.Duration {
	if l.pool.leaves.IsLeaf(l.peer.name) {
		return redialMax
	}
	return max(redialMax, min(windowsPerDelay*l.pool.fleet.RedialWindow(), maxFleetDelay))
}

// suggestsOverload reports whether an attempt has failed or is overdue although this node's network works: a home
// answers, the peer has reported overload, its handshake has stalled, or a relay cannot connect to the peer either. err is
// nil for an overdue attempt.
func (a *attempt) suggestsOverload(err error) bool {
	if errors.Is(err, sp.ErrIdentity) {
		return false
	}
	a.mu.Lock()
	all, isConnected := errors.Join(err, a.directErr, a.intermediaryErr), a.stage == connected
	a.mu.Unlock()
	isReported := errors.Is(all, tcp.ErrOverloaded) || errors.Is(all, underlay.ErrNoRoute) || errors.Is(all, underlay.ErrRelayFull)
	return isReported || isConnected || a.link.maxRedialDelay() > redialMax && a.link.pool.fleet.CheckUplink()
}

// postpone schedules the dial that follows an attempt that started at begun, and has failed or is overdue. It chooses
// the long pauses if the attempt suggests overload, the fleet is large, and the mailbox is not shutting down.
func (l *Link) postpone(begun time.Time, suggestsOverload bool) {
	longest := l.maxRedialDelay()
	isOverloaded := suggestsOverload && longest > redialMax && !l.pool.draining.Load()
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	s := l.scheduleLocked()
	if isOverloaded && !s.isOverloaded {
		s.failures = 0
	}
	s.isOverloaded = isOverloaded
	if isOverloaded {
		delay := await.Backoff{Min: longest / fleetDelayRange, Max: longest}.After(s.failures)
		s.next = time.Now().Add(delay - rand.N(delay/2)) // the leaves have failed together, and should not return together
	} else {
		s.next = begun.Add(redialBackoff.After(s.failures))
	}
	s.failures++
}

// schedule returns a copy of the link's schedule. A mailbox that is shutting down skips the long pauses, because it has
// only a few seconds left for its messages.
func (l *Link) schedule() schedule {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	s := l.scheduleLocked()
	if s.isOverloaded && l.pool.draining.Load() {
		*s = schedule{}
	}
	return *s
}

func (l *Link) resetSchedule() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	*l.scheduleLocked() = schedule{}
}

// trustsOverloadReport reports whether the latest failure, which was tcp.ErrOverloaded, calls only for a pause.
func (l *Link) trustsOverloadReport() bool {
	s := l.schedule()
	return s.isOverloaded && s.failures%failuresPerRelayTry != 0
}

// isBackingOff reports whether the dials for calls to the peer are paused because it is overloaded.
func (m *monitor) isBackingOff() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	s := &m.peer.schedules[Calls]
	return s.isOverloaded && time.Now().Before(s.next)
}
