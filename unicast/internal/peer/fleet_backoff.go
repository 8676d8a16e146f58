package peer

import (
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// The leaves of a fleet tend to dial one node together, for example a collector that has restarted. If thousands of them
// redialed every redialMax, the node would spend all its time on connections that their dialers have already given up.
// A dialer cannot tell such a node from a broken path, so in a large fleet it backs off further after every failure.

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

// backOff starts the next pause after a dial has failed or is overdue. It does nothing in a small cluster, or for a
// leaf, whose homes limit the connections to it.
func (l *Link) backOff() {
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

// backoffPause returns how long the next dial has to wait, and the failure that is the reason.
func (l *Link) backoffPause() (time.Duration, error) {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	b := l.backoffLocked()
	return max(time.Until(b.until), 0), b.err
}
