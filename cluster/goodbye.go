package cluster

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// memberlist reports a leave like a crash, so a node announces its goodbye itself. It does so in three ways, since each
// may get lost: a packet to each member, gossiped metadata, and the list of the departed in every state exchange.

// The time that a goodbye gets to spread, in gossip intervals. The metadata goes first, because memberlist's own leave
// message replaces it in the queue.
const (
	metadataIntervals = 2
	leaveIntervals    = 3
	spreadIntervals   = metadataIntervals + leaveIntervals
)

// hastyGoodbyes is how many members get a packet even when there is no time left. They tell the others.
const hastyGoodbyes = 64

// goodbyeTime returns how long sayGoodbye takes at most. A leaf waits for the answer of a home, which may be far.
func (n *Node) goodbyeTime() time.Duration {
	limit := spreadIntervals * n.timing.gossipInterval()
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, hc := range n.homes.conns {
		limit = max(limit, 2*hc.conn.RoundTrip())
	}
	return limit
}

// sayGoodbye announces that this node leaves. It reports false if ctx cut that short.
func (p *publisher) sayGoodbye(ctx context.Context) bool {
	n := p.node
	n.mu.Lock()
	if err := p.setLocked(func(md *codec.Metadata) { md.Leaving = true }); err != nil {
		n.log.Error("cannot sign the goodbye; the members will list this node as failed", "err", err)
	}
	n.mu.Unlock()
	if n.isLeaf() {
		return n.homes.sayGoodbye(ctx)
	}
	goodbye := wire.Goodbye(n.name, n.instance)
	if n.identity != nil {
		// Peers accept only a signed goodbye, which is the record with Leaving set.
		goodbye = wire.UserMsg(wire.MsgRecord, n.record(n.key).Raw)
	}
	peers := n.livePeers()
	if len(peers) == 0 {
		return true
	}
	for i, r := range peers {
		if !r.Leaf && (i < hastyGoodbyes || ctx.Err() == nil) { // homes tell the leaves
			_ = n.sendPacket(r, goodbye)
		}
	}
	if n.settings.Observer {
		// No member lists an observer. Each that gets the packet gossips its end, so there is nothing to wait for.
		return true
	}
	p.flush()
	await.Sleep(ctx, metadataIntervals*n.timing.gossipInterval())
	_ = n.ml.Leave(time.Nanosecond) // only queues the message; its own wait cannot be interrupted
	return await.Sleep(ctx, leaveIntervals*n.timing.gossipInterval())
}

// livePeers returns the other live instances, observers included.
func (n *Node) livePeers() []*roster.Record {
	return slices.DeleteFunc(n.collect(n.table.All), func(r *roster.Record) bool { return !r.Alive() || r.Key == n.key })
}

// applyGoodbye applies a peer's unsigned goodbye. It may correct Failed to Left.
func (n *Node) applyGoodbye(key string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.table.Get(key)
	switch {
	case key == n.key:
		// A peer cannot say goodbye for this node.
	case n.identity != nil: // only the instance's signed record counts
		n.count(&n.stats.Rejected.Unsigned)
	case r == nil:
		// The goodbye may have overtaken the alive message, which is then rejected.
		n.noteGoodbyeLocked(key)
	case r.Status != roster.Left:
		n.noteGoodbyeLocked(key)
		n.storeLocked(r.With(roster.Left))
	}
}

// noteGoodbyeLocked is called when an instance leaves, before its record changes. n.mu is held.
func (n *Node) noteGoodbyeLocked(key string) {
	if !n.table.NoteGoodbye(key) {
		// The goodbye is a repeat, or the instance was not listed as alive.
		return
	}
	r := n.table.Get(key)
	n.liveness.stopLocked(r)
	if winner := n.table.Current(r.Name); !r.Observer && r.Name != n.name && winner.Addr != r.Addr {
		n.quiet.Line("conflict "+r.Name, slog.LevelWarn, "two nodes ran under the same name, and the older one has stopped; give each node its own name",
			"peer", r.Name, "addr", winner.Addr.String(), "stopped", r.Addr.String())
	}
	// memberlist's own leave message gets lost when many leave at once. It would then probe the departed,
	// take their silence for this node's bad health, and probe up to eight times more slowly.
	if r.Observer {
		// An observer does not gossip its own leave, so there is nothing to wait for.
		n.declareLeftAfter(key, 0)
	} else {
		n.declareLeftAfter(key, spreadIntervals)
	}
}

// declareLeftAfter calls declareLeft after some gossip intervals.
func (n *Node) declareLeftAfter(key string, intervals time.Duration) {
	n.spawn(func() {
		if await.Sleep(n.ctx, intervals*n.timing.gossipInterval()) {
			n.declareLeft(key)
		}
	})
}

// declareLeft hands memberlist a leave message for the instance, which memberlist gossips. Its incarnation is higher
// than any real one, and low enough for a running instance to refute.
func (n *Node) declareLeft(key string) {
	// From = Node means "left", which gets no more gossip.
	n.transport.Inject(wire.Message(wire.KindDead, "Incarnation", uint32(1<<30), "Node", key, "From", key))
}
