package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

const (
	// RelayPause is the least time between two rounds of relays for one link.
	RelayPause = time.Second

	relaysTried  = 3                      // in one round
	relayStagger = 250 * time.Millisecond // until the next relay of a round is tried beside a slow one
	avoidTime    = 5 * time.Second        // for a relay that did not help
	callGrace    = 250 * time.Millisecond // for the calls on a spliced link, once the direct path works
)

var (
	errNoRelay  = errors.New("no relay")
	errOldRelay = errors.New("its release does not splice connections")
)

// Relays returns the relay that last reached node, then recently heard peers, then others, at random.
func (p *Pool) Relays(node string) []string {
	p.mu.RLock()
	defer p.mu.RUnlock()
	var ranks [3][]string
	now, to := time.Now(), p.peers[node]
	for name, ep := range p.listed {
		rank := 2
		switch n := p.peers[name]; {
		case name == node || name == p.name || n.protocolFor(ep.Instance) == 1: // level 1 cannot splice
			continue
		case p.isLeaf(name): // probably a laptop on a thin link
			continue
		case n != nil && (now.Before(n.avoid[node]) || now.Before(n.avoid[""])):
			continue
		case to != nil && to.relay == name:
			rank = 0
		case n != nil && now.Sub(n.lastRead()) < 2*p.Heartbeat:
			rank = 1
		}
		ranks[rank] = append(ranks[rank], name)
	}
	for _, names := range ranks {
		rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	}
	all := slices.Concat(ranks[:]...)
	return all[:min(len(all), relaysTried)]
}

func (p *Pool) isLeaf(node string) bool {
	d, ok := p.Directory.(interface{ IsLeaf(string) bool })
	return ok && d.IsLeaf(node)
}

// NoteRelay records whether relay reached node. An empty node means that the relay itself failed.
func (p *Pool) NoteRelay(relay, node string, reached bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if reached {
		p.peer(node).relay = relay
		return
	}
	n, now := p.peer(relay), time.Now()
	if n.avoid == nil {
		n.avoid = make(map[string]time.Time)
	}
	maps.DeleteFunc(n.avoid, func(_ string, until time.Time) bool { return now.After(until) })
	n.avoid[node] = now.Add(avoidTime)
}

// dialRelays is one round of attempts to splice l.
func (l *Link) dialRelays(ctx context.Context) dialed {
	p, node := l.pool, l.peer.name
	r := newRace(ctx)
	defer r.end()
	results, relays, last := make(chan dialed), p.Relays(node), errNoRelay
	for pending := 0; pending+len(relays) > 0 && ctx.Err() == nil; {
		if len(relays) > 0 {
			relay := relays[0]
			relays, pending = relays[1:], pending+1
			r.start(results, func(ctx context.Context) dialed {
				return p.dialThrough(ctx, relay, l.kind, node, l.Endpoint)
			})
		}
		select {
		case d := <-results:
			if d.err == nil {
				p.NoteRelay(d.via, node, true)
				return d
			}
			pending--
			if d.err != errOldRelay && ctx.Err() == nil {
				p.NoteRelay(d.via, node, false)
				last = fmt.Errorf("via %s: %w", d.via, d.err)
			}
		case <-time.After(relayStagger):
		case <-ctx.Done():
		}
	}
	return dialed{err: last}
}

// dialThrough connects to node through relay, with the usual handshake from end to end. Each step has its own time.
func (p *Pool) dialThrough(ctx context.Context, relay string, kind Kind, node string, ep codec.Endpoint) dialed {
	if kind == Pushes && p.knownProtocol(node, ep.Instance) == 0 { // only a connection for calls can ask
		calls := p.dialThrough(ctx, relay, Calls, node, ep)
		if calls.err != nil {
			return calls
		}
		calls.conn.Close()
	}
	begun := time.Now()
	t, err := p.openTunnel(ctx, relay, codec.SpliceCalls+codec.SpliceOp(kind.endpoint()), node, ep.Instance)
	if err != nil {
		return dialed{via: relay, err: err}
	}
	// The opening has crossed both legs at least once, so it bounds the round trip from end to end.
	limit := p.TimeFor(node, dialTrips, max(DialTimeout, dialTrips*time.Since(begun)))
	conn, err := p.handshake(ctx, handshake{kind: kind, node: node, ep: ep, tunnel: t, limit: limit})
	if err != nil {
		t.Close()
		return dialed{via: relay, err: err}
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	begun = time.Now()
	if err := p.greet(ctx, conn, relay, node, ep.Instance); err != nil {
		conn.Close()
		return dialed{via: relay, err: err}
	}
	return dialed{conn: conn, via: relay, trip: time.Since(begun)}
}

// greet names the relay to the peer of a spliced connection.
func (p *Pool) greet(ctx context.Context, conn connection, relay, node string, instance uint64) error {
	c := control{pool: p, node: node, instance: instance}
	out, pushes := conn.(*sp.PushConn)
	if !pushes {
		c.conn = conn.(*sp.RequestConn)
		_, err := c.hello(ctx, relay)
		return err
	}
	if p.knownProtocol(node, instance) < 2 {
		return nil
	}
	hello, _ := c.envelope(codec.KindPing, HelloTopic, []byte(relay)).Append(nil) // the names have been used before
	return cmp.Or(out.Send(ctx, hello), out.Drain(ctx))
}

// awaitDirectPath dials the peer of a spliced link, and replaces the link when that succeeds.
func (l *Link) awaitDirectPath() {
	pauses, begun := redial, time.Now()
	for await.Sleep(l.ctx, pauses.Next()-time.Since(begun)) {
		begun = time.Now()
		if d := l.dialDirect(l.ctx, false, nil); d.err == nil {
			d.conn.Close()
			l.pool.mu.Lock()
			l.peer.silent = time.Time{}
			l.pool.mu.Unlock()
			if l.kind == Calls {
				l.replace(callGrace)
			} else {
				l.replace(drainTimeout)
			}
			return
		}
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
		if monitored || err != nil || l.users.IsShut() {
			continue
		}
		if d := p.dialThrough(l.ctx, l.Via, Calls, n.name, ep); d.err == nil {
			d.conn.Close()
		} else if l.ctx.Err() == nil {
			p.NoteRelay(l.Via, n.name, false)
			l.replace(p.Heartbeat)
		}
	}
}
