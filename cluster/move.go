package cluster

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
)

// A node whose address was guessed follows its host to another one, and stays the same instance: calls in flight are
// retried and handled once. memberlist cannot change the address of a live node, so there the first address remains
// as a name, and the transport sends to the one in the record.

// addressPoll is how often the address is looked at. That usually takes one lookup of a route.
const addressPoll = 500 * time.Millisecond

// A host may have its new address before the network carries its packets, so a member repeats the news. A longer
// outage is a partition, which rejoin mends.
const (
	moveRepeatGap = time.Second
	moveRepeats   = 30
)

// address returns where this node is dialed now.
func (n *Node) address() netip.AddrPort { return n.record(n.key).Addr }

// watchAddress runs while the node does.
func (re *reach) watchAddress() {
	stopCheck := func() {}
	for await.Sleep(re.node.ctx, addressPoll) {
		ip, moved := re.newAddress()
		if !moved {
			continue
		}
		if re.moveTo(ip) {
			stopCheck()
			stopCheck = re.startCheckAfterMove()
		}
	}
	stopCheck()
}

// newAddress returns the address that the node should have in place of its present one, if any.
func (re *reach) newAddress() (_ netip.Addr, moved bool) {
	n := re.node
	own := n.record(n.key)
	present := own.Addr.Addr()
	if host, simulated := n.transport.Network.(underlay.Host); simulated {
		return host.Addr(), host.Addr() != present
	}
	ip, guess := seeds.AdvertiseAddr(n.transport.Bound.Addr())
	switch {
	case ip == present || ip.IsLoopback():
		return ip, false // or the host is offline, and may get the same address again
	case present.IsLoopback(), own.At.IsValid() && guess == seeds.DefaultRoute:
		return ip, true // the present one was a stopgap, such as that of a bridge while the cable was out
	}
	return ip, !slices.Contains(seeds.LocalAddrs(), present) // a VPN that takes the default route moves nothing
}

// moveTo makes ip this node's address, and reports whether it could.
func (re *reach) moveTo(ip netip.Addr) bool {
	n := re.node
	from := n.address()
	err := n.publisher.update("move", func() error {
		at := ip
		if ip == n.transport.Advertise.Addr() {
			at = netip.Addr{}
		}
		if err := n.publisher.fit(func(md *codec.Metadata) { md.At = at }); err != nil {
			return err
		}
		re.dialable = false
		n.joiner.stopResponders()
		n.guests.dropAll()
		n.vouching.hangUp()
		n.homes.forgetTrials()
		if !n.publisher.saysLeaf() { // a leaf does so when a home has confirmed it
			re.noteMove()
		}
		return nil
	})
	if err != nil {
		n.quiet.Warn("this node's address is gone, and it cannot announce the new one; restart it", "addr", from.String(), "new", ip.String(), "err", err)
		return false
	}
	if !n.isLeaf() {
		n.log.Info("this node has another address", "advertise", n.Addr(), "before", from.String())
		n.publisher.announceRecord()
		n.joiner.wakeRejoin()
	}
	return true
}

// startCheckAfterMove has members dial back until that has worked, or a home has taken this node as a leaf.
// For that time the move is announced again.
func (re *reach) startCheckAfterMove() (stop func()) {
	n := re.node
	ctx, stop := context.WithCancel(n.ctx)
	n.spawn(func() { re.repeatMove(ctx) })
	n.spawn(func() {
		pauses := await.Backoff{Min: time.Second, Max: recheckMax}
		for !re.isReachable() && !n.settings.Observer {
			if err := re.checkAtMember(ctx); err != nil && ctx.Err() == nil {
				n.log.Warn("this node receives nothing at its new address; retrying", "err", err)
			}
			if !pauses.Sleep(ctx) {
				return
			}
		}
	})
	return stop
}

// repeatMove gossips a member's address until it has done so once after a dial back, which shows that the network works.
func (re *reach) repeatMove(ctx context.Context) {
	for range moveRepeats {
		if !await.Sleep(ctx, moveRepeatGap) || re.node.isLeaf() {
			return
		}
		reachable := re.isReachable()
		re.node.publisher.gossipAgain()
		if reachable {
			return
		}
	}
}

// isReachable reports whether a member has dialed back, or a home has taken this node. A leaf that none has taken
// yet may become a member again.
func (re *reach) isReachable() bool {
	n := re.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	return re.dialable || n.homes.isLodged()
}

// noteMove closes this node's connections, which all come from an address that it has lost. Node.mu is held.
func (re *reach) noteMove() {
	re.moves++
	re.moved.Ring()
	re.node.ways.closeConns(func(conns.Way) bool { return true })
}
