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
	"github.com/parley-mesh/parley/sp"
)

// A monitor checks the liveness of one peer while any link to it is open.
//
// After one Heartbeat without data, the monitor pings over the link of kind Calls, opening it if necessary. If that
// ping is unanswered for another Heartbeat, the monitor pings over a new connection:
//
//   - If there is no answer, the peer is unresponsive, and all its links are aborted.
//   - If there is an answer, only the link is silent, perhaps because a firewall has dropped its state, and the link
//     is replaced. The peer may also just have paused reading under load, so the next replacement waits for a minute
//     or for a successful ping.
//
// A slow peer must not be mistaken for a silent one. Each step therefore waits a few round trips if that is longer than
// a Heartbeat. The check is canceled when any data arrives from the peer, or when watchTransfers finds a slow transfer
// in progress.
//
// A single link can also be stuck while the peer responds on others; see stuck.go.
type monitor struct {
	*Pool
	ctx   context.Context
	peer  *peer
	since time.Time // when the last check finished

	skipped time.Time // when a check was last skipped

	unanswered map[*Link]time.Time // when replaceLostLinks first found each link without acknowledgments
}

const (
	replaceInterval = time.Minute            // minimum time between two replacements of silent links
	suspectTime     = 250 * time.Millisecond // how long a link may stay silent when calls on it time out
)

// p.mu is held.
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

// errNoCheck means that a peer cannot be checked, for a reason that does not indicate its failure.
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
		if extraTime := l.timeForSlowPeer(); extraTime > 0 {
			l.stalledAt.Store(&began)
			err = l.ping(ctx, extraTime)
		}
	}
	switch {
	case err == nil:
		// The link works, so a later silence is a new fault and need not wait for replaceInterval.
		m.since = time.Now()
		m.mu.Lock()
		m.peer.replaced = time.Time{}
		m.mu.Unlock()
		return
	case isMoot():
		// Data has arrived from the peer, a slow transfer is in progress, or the monitor has stopped.
		return
	case err == errNoCheck || l != nil && (isDone(l.Conn) || errors.Is(err, sp.ErrConnectionLost)):
		// No ping could be sent, or its connection has broken or was closed. Neither means that the peer is silent.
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
		// The peer is alive, and only the old connection is silent.
		m.since = time.Now()
		if l != nil {
			m.replaceSilentLink(l)
		}
	default:
		m.declareUnresponsive()
	}
}

// watchTransfers calls found if a link to the peer has a slow transfer in progress, meaning that data is acknowledged,
// but more slowly than it was queued. A ping is then delayed in the network's buffers, so a missing reply does not
// indicate a failure.
//
// Prompt acknowledgments do not count, because the kernel sends those even for a frozen process.
func (m *monitor) watchTransfers(ctx context.Context, found func()) {
	before := make(map[*Link]underlay.Progress)
	for await.Sleep(ctx, m.Heartbeat/4) { // most checks finish before the first sample
		m.watchStuckLinks() // the run loop is blocked during a check, so do its work here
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

// pingOverLink pings over the link of kind Calls, and returns the link that it tried, if any. While a push link exists,
// the ping also keeps the Calls link from being closed as idle.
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
				// The attempt failed before its timeout, for example because the node is not listed, so the peer is
				// not known to be silent.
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

type pingResult int

const (
	pingUnanswered pingResult = iota
	pingRejected              // the connection failed, but the peer is not silent
	pingOverloaded            // the peer is too busy for a handshake; used only by a leaf in a cluster with many leaves
	pingAnswered
)

// pingOnNewConnection pings over a new connection with the same path as the silent link. If silent is nil, it uses the
// path of another open link.
func (m *monitor) pingOnNewConnection(ctx context.Context, silent *Link) pingResult {
	node := m.peer.name
	ep, err := m.Directory.Lookup(node, ServiceCalls)
	if err != nil {
		return pingRejected // Follow retires the links to a node that is not listed
	}
	var taken path
	if silent != nil {
		taken = silent.path
	} else if links := m.openLinks(node); len(links) > 0 {
		taken = links[0].path
	}
	trips := dialTrips + 1
	if taken.Via != "" {
		trips = 3 * dialTrips // the measured round trip excludes any queue beyond the relay
	}
	ctx, cancel := context.WithTimeout(ctx, m.TimeFor(node, trips, m.Heartbeat))
	defer cancel()
	d := m.handshake(ctx, handshake{kind: Calls, node: node, ep: ep, options: taken.dialOptions()})
	isOverloaded := errors.Is(d.err, tcp.ErrOverloaded)
	if isOverloaded && m.Directory.RedialWindow() > 0 {
		return pingOverloaded
	}
	if err := d.err; err != nil {
		// Through a relay, a rejection may come from the relay, so it does not show that the peer is alive.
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
	m.suspectPaths() // must come first, because the aborted calls redial immediately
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
	// The same fault has probably affected the bulk connections, which are never pinged.
	for _, bulk := range m.peer.links {
		if bulk.IsBulk() && bulk.isOpen() {
			m.tasks.Start(func() { bulk.replace(m.Heartbeat / 4) })
		}
	}
}

func (m *monitor) reportSilentLink(l *Link) {
	if l.reported.Swap(true) {
		return
	}
	m.Counters.SilentLinks.Add(1)
	m.Warn("replacing a silent connection to a live peer", slog.String("peer", m.peer.name),
		slog.String("url", l.Endpoint.URL), slog.Int("calls", l.users.Count()))
}

// Suspect is called when nothing arrived on l for the whole duration of a call. The handler may be slow, or the peer
// may be gone, which TCP takes minutes to detect. Suspect therefore retires the link, but lets calls in flight finish.
// If the call was short or the link is forwarded by another node, reconnecting is relatively expensive, so Suspect
// retires the link only if a ping fails.
func (l *Link) Suspect(silence time.Duration) {
	l.pool.mu.RLock()
	crawled := l.peer.slowTransferAt
	l.pool.mu.RUnlock()
	if time.Since(crawled) < silence || silence < 2*l.Progress().RoundTrip {
		return // the call's timeout was too short for this link
	}
	if l.timeForSlowPeer() > 0 {
		l.stalledAt.Store(new(time.Now().Add(-silence)))
		return // leave the decision to the monitor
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

// timeForSlowPeer returns how much longer to wait on a silent link before trying a new connection. Waiting prevents a
// storm of handshakes, which would turn a brief stall of the peer into a lasting one. The result is zero unless this
// node is one of many leaves and the peer's host is still acknowledging data. If the peer is frozen, the homes report
// its failure.
func (l *Link) timeForSlowPeer() time.Duration {
	window := l.pool.Directory.RedialWindow()
	if window == 0 || l.Spliced || l.pool.Directory.IsLeaf(l.peer.name) {
		return 0
	}
	if progress := l.Progress(); progress.Acknowledged == 0 || progress.Pending > 0 && friend.Of(l.Conn).Retransmissions() > 0 {
		return 0
	}
	return 2 * window
}

// IsStalled reports whether l has stopped responding, and is still open only because a slow peer gets extra time.
func (l *Link) IsStalled() bool {
	since := l.stalledAt.Load()
	return since != nil && !l.Conn.LastRead().After(*since)
}

func (l *Link) Responds(ctx context.Context, timeout time.Duration) bool {
	return l.ping(ctx, timeout) == nil
}

// maySkipCheck reports whether a liveness check can be skipped. With many leaves, pings on idle links would cost a
// central receiver more than the messages do. A leaf then pings only once per two RedialWindows.
func (m *monitor) maySkipCheck() bool {
	if time.Since(m.lastHeard()) >= 2*m.Directory.RedialWindow() || m.HasStreams(m.peer.name) {
		return false
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	// Always check a push link, because it has no waiting caller that would notice its failure.
	return !slices.ContainsFunc(m.peer.links, func(l *Link) bool { return l.kind == Pushes || l.users.Count() > 0 })
}
