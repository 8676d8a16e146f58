// Package peer keeps a Messenger's outgoing connections.
//
// A [Pool] has one peer for each node that it talks to. The peer holds all state about that node:
// connections, unwritten pushes, liveness, presence and protocol level. One lock, the
// Pool's, guards all peers but for their slots. A message on an open connection takes no other lock here.
//
// A [Link] is one connection, on the path that the node's dialer has chosen. One goroutine owns it from
// before the dial until it is closed.
package peer

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// Kind selects one of a peer's connections.
type Kind uint8

const (
	Calls     Kind = iota // SP REQ
	Pushes                // SP PUSH
	firstBulk             // SP REQ; one follows for each Class

	kinds = int(firstBulk) + Classes
)

// Services of the peer's two endpoints.
const (
	ServiceCalls  = underlay.ServiceCalls
	ServicePushes = underlay.ServicePushes
)

// endpoint returns the kind whose endpoint k connects to: Calls or Pushes.
func (k Kind) endpoint() Kind {
	if k == Pushes {
		return Pushes
	}
	return Calls
}

func (k Kind) service() string { return [...]string{ServiceCalls, ServicePushes}[k.endpoint()] }

// peer is the state about one node.
type peer struct {
	name    string
	current [kinds]*Link // by Kind: the links that admit new users
	links   []*Link      // those, and the retired ones that are not yet closed
	carried *carried     // pushes without a connection

	slots        *[Classes]slots.Pool // nil: it has had no link for calls
	slotsAt      codec.Endpoint       // calls that wait at an earlier endpoint hold no slots of this one
	largeReplies atomic.Uint64        // see NoteReply
	noBulkUntil  time.Time            // see Link.Bulk

	lastTrip       time.Duration // the round trip of the latest connection
	cautious       bool          // it has not admitted the latest connection, so the next dial waits for that
	slowTransferAt time.Time     // when a liveness check last found a slow transfer

	schedules [firstBulk]schedule // by Kind.endpoint

	stopMonitor context.CancelFunc // nil: no link is open
	silent      time.Time          // since when it fails liveness checks; a direct connection resets it
	replaced    time.Time          // when a silent connection to it was last replaced
	gone        time.Time          // when its absence was noticed; a set or a call that finds it resets it
	called      bool               // it had an endpoint for calls, although Follow may have skipped that set

	protocol   int    // its level, see codec.Protocol
	protocolOf uint64 // the instance which has that level

	cancels    []byte // sequence numbers of abandoned calls, not yet reported
	cancelling bool   // a goroutine reports them
}

// peerLocked returns the state about node, which it creates if necessary. p.mu is held.
func (p *Pool) peerLocked(node string) *peer {
	n := p.peers[node]
	if n == nil {
		n = &peer{name: node}
		p.peers[node] = n
	}
	return n
}

// lastReadLocked returns when an open connection for calls last brought data, or was made.
func (n *peer) lastReadLocked() (last time.Time) {
	for _, l := range n.links {
		if l.isOpen() && l.Conn != nil && l.Conn.LastRead().After(last) {
			last = l.Conn.LastRead()
		}
	}
	return last
}

// Follow keeps the links to the endpoint of one kind in step with the Directory, until ctx ends.
func (p *Pool) Follow(ctx context.Context, kind Kind) {
	for set := range p.Directory.Providers(ctx, kind.service()) {
		if kind == Calls {
			p.updatePresence(set)
		}
		for _, l := range p.currentLinks(kind) {
			// A relayed link also depends on its relay, which may be what has changed.
			if set[l.peer.name] != l.Endpoint || l.isOpen() && l.Via != "" {
				l.reconcile()
			}
		}
	}
}

// updatePresence records which nodes accept calls, and forgets the peers that are long gone.
func (p *Pool) updatePresence(set map[string]codec.Endpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node := range p.listed {
		if _, listed := set[node]; !listed {
			p.peerLocked(node).gone = time.Now()
		}
	}
	for node, n := range p.peers {
		if _, listed := set[node]; listed {
			n.gone = time.Time{}
			continue
		}
		n.noteGoneLocked()
		n.silent, n.replaced = time.Time{}, time.Time{}
		clear(n.schedules[:]) // its return is news that the path works
		if len(n.links) == 0 && n.carried == nil && !n.cancelling && time.Since(n.gone) >= p.RestartWait {
			// No call waits for this node's return any more.
			delete(p.peers, node)
		}
	}
	p.listed = set
	p.changed.Notify()
}

// noteGoneLocked records that the Directory does not list a node that was called. p.mu is held.
func (n *peer) noteGoneLocked() {
	if n.called && n.gone.IsZero() {
		n.gone = time.Now()
	}
}

// Changed returns a channel that is closed at the next change among the nodes that accept calls.
func (p *Pool) Changed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changed.Next()
}

// GoneSince returns when a node that was recently present disappeared, if err, the Directory's error for it, says so.
// Otherwise it returns when Follow or a call first missed the node, which may be later.
func (p *Pool) GoneSince(node string, err error) (time.Time, bool) {
	var gone wiring.DepartedNode
	if errors.As(err, &gone) {
		if since, ok := gone.GoneSince(); ok {
			return since, true
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, listed := p.listed[node]; listed {
		return time.Now(), true // Follow has not seen the change yet
	}
	n := p.peers[node]
	if n == nil {
		// The node was never there, or has been gone for long.
		return time.Time{}, false
	}
	n.noteGoneLocked()
	return n.gone, !n.gone.IsZero()
}

// reconcile retires l if the Directory no longer lists its endpoint, or lists its relay as failed.
func (l *Link) reconcile() {
	ep, err := l.pool.Directory.Lookup(l.peer.name, l.kind.service())
	switch {
	case NodeFailed(err):
		l.Retire(errNodeDead)
	case err != nil:
		l.Retire(nil) // a node that shuts down may be about to answer
	case ep != l.Endpoint:
		// A restart cuts the calls off. After a mere change of address they may finish.
		l.Retire(restarted(l.Endpoint, ep))
	case l.isOpen() && l.Via != "":
		if _, err := l.pool.Directory.Lookup(l.Via, ServiceCalls); NodeFailed(err) {
			l.Retire(sp.ErrConnectionLost)
		}
	}
}

// restarted returns ErrReplaced if the endpoints belong to different instances.
func restarted(from, to codec.Endpoint) error {
	if from.Instance != to.Instance {
		return ErrReplaced
	}
	return nil
}
