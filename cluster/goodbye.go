package cluster

import (
	"context"
	"time"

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
