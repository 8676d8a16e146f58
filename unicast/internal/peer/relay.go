package peer

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file monitors spliced links, which the dialer has routed through an intermediary such as a relay or home.

const (
	callGrace = 250 * time.Millisecond // time for calls on a spliced link to finish once the direct path works

	leafDialTimeout   = 10 * time.Second // timeout for a direct connection to a leaf, which its home has to arrange
	loadBalancerDelay = time.Minute      // delay before retrying an address that led to an intermediary

	// usesPerProbe is the number of probe intervals in which a link must be used before it is probed. It is 2 because
	// the call that opened the link is already one use.
	usesPerProbe = 2
)

// awaitDirectPath repeatedly probes the direct path of a spliced link, and replaces the link once that works. The
// dialer may suppress some of the probes.
func (l *Link) awaitDirectPath() {
	p := l.pool
	backoff, begun := await.Backoff{Min: redialMin, Max: l.maxRedialDelay()}, time.Now()
	// Between a leaf and a member, probe only links that are in use. If many leaves are relayed because a member is
	// slow to accept connections, their probes would keep it slow.
	needsUse := p.Directory.IsLeaf(l.peer.name) != p.Directory.IsLeaf(p.name)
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
		case found.Route.Via != "": // the address belongs to a load balancer
			await.Sleep(l.ctx, loadBalancerDelay)
		case err == nil:
			l.switchToDirect()
			return
		case found.Route.Kind != underlay.RouteUnknown && l.ctx.Err() == nil: // the path connects, but the handshake fails
			p.Paths.Suspect(l.peer.name, "")
		}
	}
}

func (l *Link) probeDirectPath() (path, error) {
	p, node := l.pool, l.peer.name
	limit := p.TimeFor(node, dialTrips, DialTimeout)
	if p.Directory.IsLeaf(node) {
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

// watchRelay replaces a relayed push link when its relay can no longer reach the peer. The liveness monitor covers that
// case only if the Calls link uses the same relay.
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
		// A relay that has no capacity for the probe may still be forwarding the link.
		if err != nil && l.ctx.Err() == nil && !errors.Is(err, underlay.ErrRelayFull) {
			p.Paths.Suspect(n.name, l.Via)
			l.replace(p.Heartbeat)
		}
	}
}

// CloseIdle closes the idle links that use the given relay or home, to free capacity on that node.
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
