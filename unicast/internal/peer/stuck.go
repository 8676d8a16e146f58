package peer

import (
	"cmp"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// A link is stuck if TCP has retransmitted its bytes several times in a row. The next retransmission may then be
// seconds away, even if the network is repaired. The liveness check misses such a link whenever the peer is heard,
// and does not look at retired links, on which calls may still wait.

// watchStuckLinks starts replaceAfterRepair for each stuck link for calls, unless that runs.
func (m *monitor) watchStuckLinks() {
	for _, l := range m.openLinks(m.peer.name) {
		if l.kind == Calls && l.isStuck() && !l.watched.Swap(true) {
			m.tasks.Start(func() {
				defer l.watched.Store(false)
				m.replaceAfterRepair(l)
			})
		}
	}
}

// replaceAfterRepair replaces l as soon as a new connection on its path works. It ends if l recovers or closes first.
func (m *monitor) replaceAfterRepair(l *Link) {
	// A full or lossy link also loses several retransmissions in a row, so TCP gets time for another.
	pause := max(m.Heartbeat/4, 4*l.Progress().RoundTrip)
	due := time.Now().Add(pause)
	for await.Sleep(l.ctx, time.Until(due)) && l.isStuck() {
		due = time.Now().Add(pause)
		if m.pingOnNewConnection(l.ctx, l) != pingAnswered {
			continue
		}
		l.awaitLull()
		if l.isStuck() {
			m.reportSilentLink(l)
			l.Retire(sp.ErrConnectionLost)
			return
		}
	}
}

func (l *Link) isStuck() bool { return l.ctx.Err() == nil && l.Progress().Unanswered > 0 }

// lull is the least gap between bytes after which no reply counts as arriving.
const lull = 100 * time.Millisecond

// awaitLull lets a reply finish that is arriving on l, for as long as l is stuck.
func (l *Link) awaitLull() {
	gap := max(lull, 2*l.Progress().RoundTrip)
	for l.isStuck() && time.Since(l.Conn.LastRead()) < gap {
		await.Sleep(l.ctx, gap-time.Since(l.Conn.LastRead()))
	}
}

// replaceLostLinks cuts off a link whose bytes get no acknowledgement while the peer is heard on another. A firewall
// or a route has lost that connection alone, and no ping would show it.
func (m *monitor) replaceLostLinks() {
	links, before := m.openLinks(m.peer.name), m.unanswered
	m.unanswered = nil
	if len(links) < 2 {
		// There is no other link to compare with. The liveness check covers a single one.
		return
	}
	m.unanswered = make(map[*Link]time.Time)
	m.mu.RLock()
	heard, crawled := m.peer.lastReadLocked(), m.peer.crawled
	m.mu.RUnlock()
	for _, l := range links {
		progress := l.Progress()
		if progress.Unanswered == 0 {
			continue
		}
		// The kernel's time includes that in which the link was idle, and had nothing to be acknowledged.
		m.unanswered[l] = cmp.Or(before[l], time.Now())
		silence := min(progress.Unanswered, time.Since(m.unanswered[l]))

		limit := max(3*m.Heartbeat, 8*progress.RoundTrip)
		// On a full link, other connections can crowd out several retransmissions in a row.
		if silence < limit || time.Since(heard) > limit/2 || time.Since(crawled) < limit {
			continue
		}
		m.reportSilentLink(l)
		l.Retire(errUnresponsive)
	}
}
