package peer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// monitor checks the liveness of one peer while a link to it is open.
//
// After a Heartbeat without data it pings over the link for calls, which it opens if there are only
// pushes. If that stays unanswered for another Heartbeat, a ping on a new connection decides:
//
//   - No answer: the peer is unresponsive, and all its links are cut off.
//   - An answer: only the link is silent, perhaps because a firewall forgot it. It is replaced.
//     The peer may also have paused reading under load, so that happens once a minute at most.
//
// Slow is not silent. Each step gets a few round trips if those are longer than a Heartbeat, and any byte from
// the peer ends the check. So does a transfer that crawls: see watchTransfers.
//
// A link can also be stuck while the peer is heard: see stuck.go.
type monitor struct {
	*Pool
	ctx   context.Context
	peer  *peer
	since time.Time // when a check last ended

	skipped time.Time // when maySkipCheck last applied

	unanswered map[*Link]time.Time // since when replaceLostLinks has found a link without acknowledgements
}

const (
	replaceInterval = time.Minute            // between two replacements of silent links
	suspectTime     = 250 * time.Millisecond // how long a link may stay silent when calls on it time out
)

// startMonitorLocked starts the monitor of n, unless it runs. p.mu is held.
func (p *Pool) startMonitorLocked(n *peer) {
	if n.stopMonitor == nil {
		m := &monitor{Pool: p, peer: n, since: time.Now()}
		m.ctx, n.stopMonitor = context.WithCancel(p.ctx)
		p.tasks.Start(m.run)
	}
}

func (m *monitor) run() {
	for await.Sleep(m.ctx, m.untilDue()) {
		m.watchStuckLinks()
		switch {
		case time.Since(m.lastHeard()) < m.Heartbeat:
		case m.maySkipCheck():
			m.skipped = time.Now()
		default:
			m.check()
		}
		m.replaceLostLinks()
	}
}

func (m *monitor) untilDue() time.Duration {
	quiet := min(time.Since(m.lastHeard()), time.Since(m.skipped))
	return max(m.Heartbeat-quiet, m.Heartbeat/4)
}

func (m *monitor) lastHeard() time.Time {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.MaxFunc([]time.Time{m.since, m.peer.lastReadLocked(), m.peer.slowTransferAt}, time.Time.Compare)
}

// errNoCheck means that a peer cannot be checked, for reasons that say nothing about it.
var errNoCheck = errors.New("no liveness check is possible")

func (m *monitor) check() {
	ctx, cancel := context.WithCancel(m.ctx)
	var watch sync.WaitGroup
	watch.Go(func() { m.watchTransfers(ctx, cancel) })
	defer watch.Wait()
	defer cancel()

	began := time.Now()
	l, err := m.pingOverLink(ctx)
	isMoot := func() bool { return ctx.Err() != nil || m.lastHeard().After(began) }
	if err != nil && l != nil && !isMoot() {
		if policy := l.timeForSlowPeer(); policy > 0 {
			l.stalledAt.Store(&began)
			err = l.ping(ctx, policy)
		}
	}
	switch {
	case err == nil:
		// The link works, so a later silence is a new fault, and need not wait for replaceInterval.
		m.since = time.Now()
		m.mu.Lock()
		m.peer.replaced = time.Time{}
		m.mu.Unlock()
		return
	case isMoot():
		// The peer was heard meanwhile, a transfer is crawling, or the monitor has ended.
		return
	case err == errNoCheck || l != nil && (isDone(l.Conn) || errors.Is(err, sp.ErrConnectionLost)):
		// No ping was possible, or its connection has broken or was released. That is no silence.
		m.since = began
		return
	}
	result := m.pingOnNewConnection(ctx, l)
	switch {
	case isMoot(): // the first ping may have been answered late
	case result == pingOverloaded:
		// The peer is probably just slow to answer, and a new link would add to its load.
		m.since = time.Now()
	case result != pingUnanswered:
		// The peer lives, and only the old connection is silent.
		m.since = time.Now()
		if l != nil {
			m.replaceSilentLink(l)
		}
	default:
		m.declareUnresponsive()
	}
}

// watchTransfers calls found when a link to the peer crawls: the peer's kernel acknowledges its bytes, but more
// slowly than they were queued. A ping then waits in the network's buffers, and its silence says nothing.
//
// Acknowledgements alone would not do. The kernel of a frozen process gives them too, but at once.
func (m *monitor) watchTransfers(ctx context.Context, found func()) {
	before := make(map[*Link]sp.Progress)
	for await.Sleep(ctx, m.Heartbeat/4) { // most checks have ended by then
		m.watchStuckLinks() // in place of run, which waits for the check
		for _, l := range m.openLinks(m.peer.name) {
			then, sampled := before[l]
			now := l.Progress()
			before[l] = now
			if moved := now.Acknowledged - then.Acknowledged; sampled && moved > 0 && moved < uint64(then.Pending) {
				m.mu.Lock()
				m.peer.slowTransferAt = time.Now()
				m.mu.Unlock()
				found()
				return
			}
		}
	}
}

// pingOverLink returns the link that it tried, if any. A ping keeps that link from becoming idle
// only while there is a link for pushes.
func (m *monitor) pingOverLink(ctx context.Context) (*Link, error) {
	m.mu.RLock()
	l, pushing := m.peer.current[Calls], m.peer.current[Pushes] != nil
	m.mu.RUnlock()
	if isOpen := l != nil && l.isOpen(); !isOpen || pushing {
		if !m.hasSlotForCalls(m.peer) || !isOpen && m.isBackingOff() {
			return nil, errNoCheck
		}
		dialing, cancel := context.WithTimeout(ctx, m.TimeFor(m.peer.name, dialTrips, m.Heartbeat))
		defer cancel()
		var failure *Failure
		l, failure = m.Connect(dialing, Calls, m.peer.name, UntilOpen)
		if failure != nil {
			if dialing.Err() == nil {
				// The attempt failed before its time was up, as when the node is not listed. That is no silence.
				return nil, errNoCheck
			}
			return nil, failure.Err
		}
		defer l.Release()
	}
	return l, l.ping(ctx, m.TimeFor(m.peer.name, 2, m.Heartbeat))
}

func (p *Pool) hasSlotForCalls(n *peer) bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return n.current[Calls] != nil || p.used < p.MaxConnections
}

func (l *Link) ping(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	l.pool.Counters.Heartbeats.Add(1)
	return l.control().heartbeat(ctx)
}

// pingResult is what came of a ping on a new connection.
type pingResult int

const (
	pingUnanswered pingResult = iota
	pingRejected              // no connection works, but the peer is not silent
	pingOverloaded            // in a large fleet: the peer reports that it has no capacity for a handshake
	pingAnswered
)

// pingOnNewConnection pings over the path of the silent link, or else of another.
func (m *monitor) pingOnNewConnection(ctx context.Context, silent *Link) pingResult {
	node := m.peer.name
	ep, err := m.Directory.Lookup(node, ServiceCalls)
	if err != nil {
		return pingRejected // links follow the Directory
	}
	var taken path
	if silent != nil {
		taken = silent.path
	} else if links := m.openLinks(node); len(links) > 0 {
		taken = links[0].path
	}
	trips := dialTrips + 1
	if taken.Via != "" {
		trips = 3 * dialTrips // the kernel sees no queue beyond the relay
	}
	ctx, cancel := context.WithTimeout(ctx, m.TimeFor(node, trips, m.Heartbeat))
	defer cancel()
	d := m.handshake(ctx, handshake{kind: Calls, node: node, ep: ep, options: taken.dialOptions()})
	isOverloaded := errors.Is(d.err, tcp.ErrOverloaded)
	if isOverloaded && wiring.IsLeafOfLargeFleet(m.fleet) {
		return pingOverloaded
	}
	if err := d.err; err != nil {
		// Through a relay, a rejection may be the relay's, and says nothing about the peer.
		isRejected := isOverloaded || sockerr.Refused(err) || sockerr.Reset(err) || errors.Is(err, sp.ErrHandshake)
		if ctx.Err() == nil && isRejected && taken.Via == "" {
			return pingRejected
		}
		return pingUnanswered
	}
	conn := d.conn.(*sp.RequestConn)
	defer conn.Close()
	err = control{m.Pool, conn, node, ep.Instance}.heartbeat(ctx)
	switch {
	case err == nil:
		return pingAnswered
	case ctx.Err() == nil:
		return pingRejected
	default:
		return pingUnanswered
	}
}

func (m *monitor) declareUnresponsive() {
	m.suspectPaths() // first, since the calls on the links dial again at once
	m.mu.Lock()
	defer m.mu.Unlock()
	m.Counters.Unresponsive.Add(1)
	m.peer.silent = time.Now()
	open := 0
	for _, l := range m.peer.links {
		if l.isOpen() {
			open++
			l.retireLocked(errUnresponsive)
		}
	}
	m.Warn("peer does not respond, closing its connections", slog.String("peer", m.peer.name),
		slog.Duration("silent", 3*m.Heartbeat), slog.Int("connections", open))
}

// suspectPaths reports the path of each open link to the dialer, once.
func (m *monitor) suspectPaths() {
	suspected := make(map[string]bool)
	for _, l := range m.openLinks(m.peer.name) {
		if l.Route.Kind != underlay.RouteUnknown && !suspected[l.Route.Via] {
			suspected[l.Route.Via] = true
			m.Paths.Suspect(m.peer.name, l.Route.Via)
		}
	}
}

func (m *monitor) replaceSilentLink(l *Link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.peer.replaced) < replaceInterval {
		return
	}
	m.reportSilentLink(l)
	if !l.isRetired {
		m.peer.replaced = time.Now()
		l.retireLocked(errUnresponsive)
	}
	// What has made one connection silent has probably hit the others, which no ping travels on.
	for _, bulk := range m.peer.links {
		if bulk.IsBulk() && bulk.isOpen() {
			m.tasks.Start(func() { bulk.replace(m.Heartbeat / 4) })
		}
	}
}

// reportSilentLink counts and logs a link, once.
func (m *monitor) reportSilentLink(l *Link) {
	if l.reported.Swap(true) {
		return
	}
	m.Counters.SilentLinks.Add(1)
	m.Warn("replacing a silent connection to a live peer", slog.String("peer", m.peer.name),
		slog.String("url", l.Endpoint.URL), slog.Int("calls", l.users.Count()))
}

// Suspect handles a link that was silent for the whole time of a call. The handler may be slow, or
// the peer gone, which TCP takes minutes to notice. The link is retired; calls in flight may still
// be answered. A ping decides instead if the call was short or the link is spliced, since a new
// link would then cost as much as the call.
func (l *Link) Suspect(silence time.Duration) {
	l.pool.mu.RLock()
	crawled := l.peer.slowTransferAt
	l.pool.mu.RUnlock()
	if time.Since(crawled) < silence || silence < 2*l.Progress().RoundTrip {
		return // the call's time was too short for the link
	}
	if l.timeForSlowPeer() > 0 {
		l.stalledAt.Store(new(time.Now().Add(-silence)))
		return // the monitor decides
	}
	if silence >= suspectTime && !l.Spliced {
		l.Retire(nil)
	} else if !l.probing.Swap(true) {
		l.pool.tasks.Start(func() {
			defer l.probing.Store(false)
			if l.ping(l.ctx, max(suspectTime, min(silence, DialTimeout))) != nil {
				l.Retire(nil)
			}
		})
	}
}

// timeForSlowPeer returns how much longer a silent link may take to answer before a new connection is tried. It is zero
// unless this node is a leaf of a large fleet, and the member's host keeps acknowledging what is sent. The path works
// then, and new handshakes from all leaves would turn a short stall of the member into a lasting one. If the member is
// frozen, the homes report its failure.
func (l *Link) timeForSlowPeer() time.Duration {
	window := l.pool.fleet.RedialWindow()
	if window == 0 || l.Spliced || l.pool.leaves.IsLeaf(l.peer.name) {
		return 0
	}
	if progress := l.Progress(); progress.Acknowledged == 0 || progress.Pending > 0 && friend.Of(l.Conn).Retransmissions() > 0 {
		return 0
	}
	return 2 * window
}

// IsStalled reports whether l is silent, and stays open only because of timeForSlowPeer.
func (l *Link) IsStalled() bool {
	since := l.stalledAt.Load()
	return since != nil && !l.Conn.LastRead().After(*since)
}

// Responds reports whether the peer answers a ping on l within timeout.
func (l *Link) Responds(ctx context.Context, timeout time.Duration) bool {
	return l.ping(ctx, timeout) == nil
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
