package peer

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file looks after the links that a third node splices. The dialer has chosen that node.

const (
	callGrace = 250 * time.Millisecond // for the calls on a spliced link, once the direct path works

	leafDialTimeout   = 10 * time.Second // for a direct connection to a leaf, which its home has to arrange
	loadBalancerDelay = time.Minute      // between two tries of an address that has led to a third node

	usesPerProbe = 2 // pauses between probes in which a link was used; one would be true of every link
)

// awaitDirectPath dials the peer of a spliced link, and replaces the link when that succeeds.
// The dialer decides which of these dials reach the network.
func (l *Link) awaitDirectPath() {
	p := l.pool
	backoff, begun := await.Backoff{Min: redialMin, Max: l.maxRedialDelay()}, time.Now()
	// If many leaves are relayed because a member accepts slowly, their probes would keep it so. Between a leaf and a
	// member, only a link that is in use is worth a probe.
	needsUse := p.leaves.IsLeaf(l.peer.name) != p.leaves.IsLeaf(p.name)
	uses, epoch := 0, p.epoch.Add(1)
	for await.Sleep(l.ctx, backoff.Next()-time.Since(begun)) {
		begun = time.Now()
		if l.used.Load() >= epoch {
			uses, epoch = uses+1, p.epoch.Add(1)
		}
		if needsUse && uses < usesPerProbe {
			continue
		}
		uses = 0
		found, err := l.probeDirectPath()
		switch {
		case found.Route.Via != "": // a load balancer
			await.Sleep(l.ctx, loadBalancerDelay)
		case err == nil:
			l.switchToDirect()
			return
		case found.Route.Kind != underlay.RouteUnknown && l.ctx.Err() == nil: // it connects, and carries no handshake
			p.Paths.Suspect(l.peer.name, "")
		}
	}
}

func (l *Link) probeDirectPath() (path, error) {
	p, node := l.pool, l.peer.name
	limit := p.TimeFor(node, dialTrips, DialTimeout)
	if p.leaves.IsLeaf(node) {
		limit = max(limit, leafDialTimeout)
	}
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	timer := time.AfterFunc(limit, cancel)
	defer timer.Stop()
	return p.probe(ctx, handshake{
		kind: l.kind, node: node, ep: l.Endpoint, options: underlay.DialOptions{DirectOnly: true},
		connected: func(_ path, roundTrip time.Duration) { timer.Reset(max(limit, dialTrips*roundTrip)) },
	})
}

// switchToDirect replaces a spliced link whose peer can be reached directly.
func (l *Link) switchToDirect() {
	l.pool.mu.Lock()
	l.peer.silent = time.Time{}
	l.pool.mu.Unlock()
	if l.kind == Calls {
		l.replace(callGrace)
	} else {
		l.replace(drainTimeout)
	}
}

// watchRelay replaces a spliced link for pushes when its relay no longer reaches the peer.
// The monitor notices that only while calls take the same relay.
func (l *Link) watchRelay() {
	p, n := l.pool, l.peer
	for await.Sleep(l.ctx, p.Heartbeat) {
		p.mu.RLock()
		calls := n.current[Calls]
		monitored := calls != nil && calls.isOpen() && calls.Via == l.Via
		p.mu.RUnlock()
		ep, err := p.Directory.Lookup(n.name, ServiceCalls)
		if monitored || err != nil || l.users.IsClosed() {
			continue
		}
		ctx, cancel := context.WithTimeout(l.ctx, p.TimeFor(n.name, 3*dialTrips, DialTimeout))
		_, err = p.probe(ctx, handshake{kind: Calls, node: n.name, ep: ep, options: l.dialOptions()})
		cancel()
		// A relay that has no room for the probe may still carry the link.
		if err != nil && l.ctx.Err() == nil && !errors.Is(err, underlay.ErrRelayFull) {
			p.Paths.Suspect(n.name, l.Via)
			l.replace(p.Heartbeat)
		}
	}
}

// CloseIdle closes the idle links that via splices, to make room there.
func (p *Pool) CloseIdle(via string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.linksLocked {
		if !l.isRetired && l.idle() && l.Route.Via == via && l.users.CloseIfEmpty() {
			p.Counters.Evictions.Add(1)
			l.retireLocked(nil)
		}
	}
}
