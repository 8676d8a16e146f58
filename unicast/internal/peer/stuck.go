package peer

import (
	"cmp"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
)

// A link is stuck if it holds requests back, and several of TCP's retransmissions or probes in a row got no answer.
// The next one may then be seconds away, even if the network is repaired. The liveness check misses such a link
// whenever the peer is heard, and does not look at retired links, on which calls may still wait.

// isStuck leaves out the pings of liveness checks, which judge the link by themselves.
func (l *Link) isStuck() bool {
	return l.ctx.Err() == nil && l.Progress().Unanswered > 0 && underlay.HeldRequests(l.Conn) > int(l.pings.Load())
}

// watchStuckLinks starts releaseAfterRepair for each stuck link for calls, unless that runs.
// A bulk link is no evidence, since it gets stuck also on a link that is merely full.
func (m *monitor) watchStuckLinks() {
	for _, l := range m.openLinks(m.peer.name) {
		if l.kind == Calls && l.isStuck() && !l.watched.Swap(true) {
			m.tasks.Start(func() {
				defer l.watched.Store(false)
				m.releaseAfterRepair(l)
			})
		}
	}
}

// releaseAfterRepair releases the requests that l holds back, as soon as a new connection on its path works.
// It ends when l is no longer stuck.
func (m *monitor) releaseAfterRepair(l *Link) {
	// A lossy link also loses several retransmissions in a row, so TCP gets time for another.
	pause := max(m.Heartbeat/4, 4*l.Progress().RoundTrip)
	due := time.Now().Add(pause)
	for await.Sleep(l.ctx, time.Until(due)) && l.isStuck() {
		due = time.Now().Add(pause)
		switch result := m.pingOnNewConnection(l.ctx, l); {
		case result == pingRejected:
			due = due.Add(m.Heartbeat) // that is no cut, and will not end soon
		case result == pingAnswered && l.isStuck():
			m.release(l)
		}
	}
}

// release retires l, and fails the requests that it holds back. Their callers can ask again over the next link.
// Delivered requests keep waiting on l, since the peer remembers only its latest replies.
func (m *monitor) release(l *Link) {
	m.reportSilentLink(l)
	l.Retire(nil)
	// The fault has probably hit the bulk links too.
	for _, bulk := range m.openLinks(m.peer.name) {
		if !bulk.IsBulk() {
			continue
		}
		bulk.Retire(nil)
		if bulk.isStuck() {
			underlay.ReleaseRequests(bulk.Conn)
		}
	}
	underlay.ReleaseRequests(l.Conn)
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
