package peer

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/sp"
)

// The leaves of a fleet tend to dial one node together, for example a collector that has restarted. If thousands of them
// redialed every redialMax, the node would spend all its time on connections that their dialers have already given up.
// In a large fleet, a leaf therefore backs off further from a node that its connections reach, but that does not complete
// their handshakes. A node that is merely unreachable starts no backoff, so the end of a partition is noticed quickly.

const (
	// The longest pause is windowsPerPause of the windows that the homes announce, up to maxFleetPause.
	windowsPerPause = 6
	maxFleetPause   = time.Minute

	// fleetPauseRange is the ratio of the longest pause to the first.
	fleetPauseRange = 32

	// A report of overload is not authenticated, so the relays are tried despite it after every failuresPerDoubt failures.
	failuresPerDoubt = 8
)

// fleetBackoff is the backoff for one endpoint of a peer. It outlives links, because a caller that times out and retries
// starts a new link.
type fleetBackoff struct {
	endpoint codec.Endpoint
	failures int
	until    time.Time
	err      error // of the latest failure
}

// backoffLocked returns the backoff for the link's endpoint, which starts anew if the peer has restarted or moved.
// pool.mu is held for writing.
func (l *Link) backoffLocked() *fleetBackoff {
	b := &l.peer.backoffs[l.kind.endpoint()]
	if b.endpoint != l.Endpoint {
		*b = fleetBackoff{endpoint: l.Endpoint}
	}
	return b
}

// suggestsOverload reports whether an attempt has reached the peer's host, and has failed or is overdue for a reason
// that more time may resolve. err is nil for an overdue attempt.
func (a *attempt) suggestsOverload(err error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	isReported := errors.Is(err, tcp.ErrOverloaded) || errors.Is(a.directErr, tcp.ErrOverloaded)
	return isReported || a.stage == connected && !errors.Is(err, sp.ErrIdentity)
}

// backOff starts the next pause after a failed or overdue attempt. Only a sign of overload starts the first pause. Any
// failure starts a further one, because an overloaded host also drops connection requests.
//
// It does nothing in a small cluster, or for a leaf, whose homes limit the connections to it.
func (l *Link) backOff(suggestsOverload bool) {
	limit := min(windowsPerPause*l.pool.fleet.RedialWindow(), maxFleetPause)
	if limit <= redialMax || l.pool.leaves.IsLeaf(l.peer.name) {
		return
	}
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	b := l.backoffLocked()
	if time.Since(b.until) > limit {
		b.failures = 0
	}
	if b.failures == 0 && !suggestsOverload {
		return
	}
	pause := await.Backoff{Min: limit / fleetPauseRange, Max: limit}.After(b.failures)
	pause -= rand.N(pause / 2) // the leaves have failed together, and should not return together
	b.failures++
	b.until = time.Now().Add(pause)
}

// believesOverload reports whether the latest failure, which was tcp.ErrOverloaded, calls only for a pause.
func (l *Link) believesOverload() bool {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	return l.backoffLocked().failures%failuresPerDoubt != 0
}

func (l *Link) resetBackoff() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	*l.backoffLocked() = fleetBackoff{}
}

// backoffPause returns how long the next dial has to wait, and the failure that is the reason. A mailbox that is
// shutting down does not wait, because it has only a few seconds left for its messages.
func (l *Link) backoffPause() (time.Duration, error) {
	if l.pool.draining.Load() {
		return 0, nil
	}
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	b := l.backoffLocked()
	return max(time.Until(b.until), 0), b.err
}

// isBackingOff reports whether the dials for calls to the peer are paused.
func (m *monitor) isBackingOff() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return time.Now().Before(m.peer.backoffs[Calls].until)
}

// maySkipCheck reports whether a check can wait. In a large fleet, the pings on idle links would cost a collector more
// than the messages, so a leaf sends them only once in two of its homes' windows.
func (m *monitor) maySkipCheck() bool {
	if time.Since(m.lastHeard()) >= 2*m.fleet.RedialWindow() || m.HasStreams(m.peer.name) {
		return false
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	// A link for pushes has no user that would notice its loss.
	return !slices.ContainsFunc(m.peer.links, func(l *Link) bool { return l.kind == Pushes || l.users.Count() > 0 })
}
