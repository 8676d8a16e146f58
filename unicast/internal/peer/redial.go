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
	// The redial delay doubles from redialMin to redialMax, measured from the start of a dial. The kernel retransmits
	// its SYN after a second, so a peer that becomes reachable is found within about two seconds.
	redialMin = 100 * time.Millisecond
	redialMax = 2 * time.Second

	// A leaf in a cluster with many leaves backs off further from an overloaded member. Its maximum delay is
	// windowsPerDelay times the RedialWindow that the homes announce, up to maxFleetDelay. Its first delay is
	// 1/fleetDelayRange of the maximum.
	windowsPerDelay = 6
	maxFleetDelay   = time.Minute
	fleetDelayRange = 32

	// An overload report is not authenticated, so the relays are tried anyway after every failuresPerRelayTry
	// failures.
	failuresPerRelayTry = 8
)

var redialBackoff = await.Backoff{Min: redialMin, Max: redialMax}

// A schedule determines when the links to one endpoint of a peer may redial.
//
// Leaves tend to dial the same member simultaneously, for example a collector that has restarted. If thousands of them
// redialed every redialMax, the member would spend all its time on connections that their dialers have already
// abandoned. The delays therefore grow further once the member appears overloaded.
//
// An unanswered dial counts as overload only if this node can still reach a home. Otherwise, its own uplink may be
// down, and it must notice quickly when that outage is over.
type schedule struct {
	endpoint     codec.Endpoint
	failures     int // counted since the schedule was reset, or since isOverloaded was set
	isOverloaded bool
	next         time.Time
	err          error // the error of the latest failure
}

// scheduleLocked returns the schedule for the link's endpoint. It resets the schedule if the peer has restarted or
// moved, or if nothing has failed for a long time. pool.mu is held for writing.
func (l *Link) scheduleLocked() *schedule {
	s := &l.peer.schedules[l.kind.endpoint()]
	if s.endpoint != l.Endpoint || s.failures > 0 && time.Since(s.next) > maxFleetDelay {
		*s = schedule{endpoint: l.Endpoint}
	}
	return s
}

// maxRedialDelay returns the longest delay between dials. It exceeds redialMax only when this node is one of many
// leaves and dials a member. Dials to a leaf need no extra delay, because its homes limit them.
func (l *Link) maxRedialDelay() time.Duration {
	if l.pool.Directory.IsLeaf(l.peer.name) {
		return redialMax
	}
	return max(redialMax, min(windowsPerDelay*l.pool.Directory.RedialWindow(), maxFleetDelay))
}

// suggestsOverload reports whether a failed or overdue attempt points to an overloaded peer rather than to this node's
// network. That is the case if the peer reported overload, its handshake stalled, a relay cannot reach it either, or
// this node's home still responds. err is nil for an overdue attempt.
func (a *attempt) suggestsOverload(err error) bool {
	if errors.Is(err, sp.ErrIdentity) {
		return false
	}
	a.mu.Lock()
	all, isConnected := errors.Join(err, a.directErr, a.intermediaryErr), a.stage == connected
	a.mu.Unlock()
	isReported := errors.Is(all, tcp.ErrOverloaded) || errors.Is(all, underlay.ErrNoRoute) || errors.Is(all, underlay.ErrRelayFull)
	return isReported || isConnected || a.link.maxRedialDelay() > redialMax && a.link.pool.Directory.CheckUplink()
}

// postpone schedules the next dial after a failed or overdue attempt.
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
		s.next = time.Now().Add(delay - rand.N(delay/2)) // jitter, so that leaves that failed together do not redial together
	} else {
		s.next = begun.Add(redialBackoff.After(s.failures))
	}
	s.failures++
}

// schedule returns a copy of the link's schedule. During shutdown, it discards any overload backoff, because only a few
// seconds are left to send the remaining messages.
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

// trustsOverloadReport reports whether the latest failure, a tcp.ErrOverloaded, should be handled by backing off
// without trying the relays.
func (l *Link) trustsOverloadReport() bool {
	s := l.schedule()
	return s.isOverloaded && s.failures%failuresPerRelayTry != 0
}

func (m *monitor) isBackingOff() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	s := &m.peer.schedules[Calls]
	return s.isOverloaded && time.Now().Before(s.next)
}
