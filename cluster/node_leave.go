package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Leave leaves the cluster gracefully and closes the node. Other members immediately list it as [Left]. If the
// node has a unicast.Messenger, call its Shutdown method first, because calls in progress need the cluster.
//
// Before announcing its departure, Leave does the following, as far as the deadline of ctx leaves time for it:
//   - It finishes sending best-effort broadcasts. A member or leaf that is slow or unreachable delays that by
//     a few seconds at most.
//   - If the node is a home, it forwards the pushes that it is relaying between leaves, for up to 30 s if ctx
//     has no deadline. It logs a warning if it runs out of time.
//   - It hands each shared state over to a remaining node that may write it. If such nodes exist but none
//     confirms, the node still leaves, and the returned error identifies the state.
//
// Leave returns as soon as every live member has acknowledged the announcement, typically after one or two round trips.
// It keeps waiting while a member does not respond, or leaves need to move to another home. That wait is limited to
// five gossip intervals (1 s with LAN, 2.5 s with WAN, 0.5 s with Local), and reaching the limit is not an error. In
// the first seconds after restarting from a crash, Leave takes five more gossip intervals. An observer does not wait
// for acknowledgments.
//
// If ctx is done or Close is called, the announcement is interrupted, and some members may list the node as
// [Failed] until their next full state exchange. The node is closed in either case. If ctx was done, Leave
// returns its cause.
//
// It is safe to call Leave more than once, or after Close.
func (n *Node) Leave(ctx context.Context) error {
	n.conflicts.isReleased.Store(true)
	goodbyeTime := n.goodbyeTime(ctx)
	reserve := goodbyeTime + n.clock.Gossip
	n.port.drain(ctx, reserve)
	n.dialer.drain(ctx, reserve)
	unconfirmed := n.sharing.drain(ctx, goodbyeTime)
	return cmp.Or(unconfirmed, n.depart(ctx, goodbyeTime))
}

func (n *Node) depart(ctx context.Context, goodbyeTime time.Duration) error {
	if !n.stop(ErrClosed) {
		// The node is already stopping, and the caller that stopped it will tear it down.
		select {
		case <-n.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("cluster: leave: %w", context.Cause(ctx))
		}
	}
	defer n.tearDown()
	if ctx.Err() != nil {
		// Abort synchronously, because AfterFunc runs in another goroutine and could be too late.
		n.abortGoodbye()
	}
	defer context.AfterFunc(ctx, n.abortGoodbye)()
	n.conflicts.retireEarlierInstances(n.goodbye)
	if !n.sayGoodbye(n.goodbye, goodbyeTime) && ctx.Err() != nil {
		return fmt.Errorf("cluster: leave: %w", context.Cause(ctx))
	}
	return nil
}

// Close stops the node without notifying the cluster, so other members will list it as [Failed]. Use
// [Node.Leave] for a graceful shutdown. Close unblocks all calls that are waiting on the node, and waits for
// the node's goroutines to exit. It is safe to call more than once.
func (n *Node) Close() error {
	if n.stop(ErrClosed) {
		n.tearDown()
	}
	n.abortGoodbye()
	<-n.done
	return nil
}

// retire finishes a node that has lost its name. It sends a goodbye for this instance only, so that members do not have to
// detect its failure.
func (n *Node) retire(struct{}) {
	go func() { // Close and Leave wait for this goroutine through n.done
		// Let members learn of the newer instance first, so that they see a conflict rather than a node that left.
		const headStart = 3 // gossip intervals
		if n.conflicts.outranked() {
			await.Sleep(n.goodbye, headStart*n.clock.Gossip)
		}
		n.sayGoodbye(n.goodbye, n.goodbyeTime(n.goodbye))
		n.tearDown()
	}()
}

func (n *Node) tearDown() {
	n.adapter.Muted.Store(true)
	_ = n.ml.Shutdown()
	n.ended.Store(true)
	n.roster.Invalidate()
	n.port.detach()
	n.sharing.Close()
	n.tasks.Wait()
	n.watch.Close()
	n.joiner.savePeers()
	n.logQueue.Close()
	close(n.done)
}

// goodbyeTime returns the timeout for sayGoodbye. A leaf allows two round trips for a home's acknowledgment, but caps
// that at half of ctx's remaining time. One stall can inflate the measured round trip to seconds, and Leave also needs
// time to hand over data.
func (n *Node) goodbyeTime(ctx context.Context) time.Duration {
	var answerTime time.Duration
	n.roster.RLock()
	for _, hc := range n.conns.OwnLocked() {
		answerTime = max(answerTime, 2*hc.RoundTrip())
	}
	n.roster.RUnlock()
	if deadline, ok := ctx.Deadline(); ok {
		answerTime = min(answerTime, time.Until(deadline)/2)
	}
	return max(n.spreadTime(), answerTime)
}

// memberlist reports a leave in the same way as a crash, so a node sends its own goodbye. It sends each member a
// packet, and retransmits it until the member acknowledges it. Members that the packets do not reach learn of the
// goodbye from gossiped metadata, or from the list of departed nodes in every state exchange.

// minGoodbyes is how many members are still sent the goodbye if Leave is interrupted. They gossip it to the others.
const minGoodbyes = 64

// sayGoodbye announces that this node is leaving, and returns false if ctx interrupted the announcement. A leaf waits
// up to limit for an acknowledgment.
func (n *Node) sayGoodbye(ctx context.Context, limit time.Duration) bool {
	n.roster.Lock()
	if err := n.publisher.SetLocked(func(md *wirefmt.Metadata) { md.Leaving = true }); err != nil {
		n.log.Error("cannot sign the leave announcement; other members will list this node as failed", "err", err)
	}
	n.roster.Unlock()
	if n.roster.IsLeaf() {
		return n.leaf.SayGoodbye(ctx, limit)
	}
	msg := wire.Goodbye(n.name, n.instance)
	if n.identity != nil {
		// Peers accept only a signed goodbye, which is the record with Leaving set.
		msg = wire.UserMsg(wire.MsgRecord, n.roster.Self().Raw)
	}
	if len(n.roster.LivePeers()) == 0 {
		n.notifyLeavingPeers(msg)
		return true
	}
	if n.settings.Observer || ctx.Err() != nil {
		for i, r := range n.liveMembers() {
			if i < minGoodbyes || ctx.Err() == nil {
				_ = n.dialer.SendPacket(r, msg)
			}
		}
		// An observer need not wait: no member lists it, and each member that gets the packet gossips its departure.
		return n.settings.Observer
	}
	n.publisher.Flush()
	n.notifyLeavingPeers(msg)
	if !n.deliverGoodbye(ctx, msg) && ctx.Err() != nil {
		return false
	}
	// memberlist's own leave message makes peers stop probing this node. It is sent last, because peers that lack the
	// goodbye take it for a crash.
	_ = n.ml.Leave(time.Nanosecond) // only queue the message, because ctx could not interrupt a longer wait
	n.rounds.Send(n.transport, n.ml)
	return true
}

// liveMembers returns the live peers that are not leaves. Leaves learn of a goodbye from their homes.
func (n *Node) liveMembers() []*roster.Record {
	return slices.DeleteFunc(n.roster.LivePeers(), func(r *roster.Record) bool { return r.Leaf })
}

// notifyLeavingPeers sends the goodbye to members that are also leaving, so that they stop waiting for this node to
// acknowledge their own goodbye.
func (n *Node) notifyLeavingPeers(msg []byte) {
	for _, r := range n.roster.All() {
		if r.Status == roster.Left && !r.Leaf && r.Key != n.key && time.Since(r.Since) < n.spreadTime() {
			_ = n.dialer.SendPacket(r, msg)
		}
	}
}

// deliverGoodbye retransmits the goodbye until every member has confirmed it and isNeeded is false. It returns false if
// spreadTime passes or ctx is done first.
func (n *Node) deliverGoodbye(ctx context.Context, msg []byte) bool {
	ctx, cancel := context.WithTimeout(ctx, n.spreadTime())
	defer cancel()
	receipts, alive := n.transport.NewReceipts(n.key), n.takeOwnAlive()
	interval := n.clock.Gossip
	timeout, backoff := interval, await.Backoff{Min: time.Millisecond, Max: interval / 4}
	if len(n.liveMembers()) <= part.SmallCluster {
		timeout /= 4 // retransmit sooner, which is cheap in a small cluster
	}
	for pending := n.unconfirmed(receipts); ; {
		for _, r := range pending {
			receipts.Send(r.Key, r.Addr, msg, alive, n.settings.packetSize())
		}
		n.awaitAcks(ctx, receipts, pending, timeout)
		timeout = min(2*timeout, interval)
		if len(n.unconfirmed(receipts)) == 0 && !n.isNeeded() {
			return true
		}
		if !backoff.Sleep(ctx) {
			return false
		}
		pending = n.unconfirmed(receipts)
	}
}

// takeOwnAlive dequeues one packet's worth of memberlist's broadcasts, and returns this node's latest alive message if
// it is among them. That message is sent with the goodbye, so that members gossip it to new members that this node does
// not know yet.
func (n *Node) takeOwnAlive() []byte {
	for _, m := range n.transport.TakeBroadcasts(n.ml) {
		if n.isOwnAlive(m) {
			return m
		}
	}
	return nil
}

func (n *Node) isOwnAlive(m []byte) bool {
	return m[0] == wire.KindAlive && bytes.Contains(m, n.roster.Self().Raw)
}

// unconfirmed returns the live members that have not confirmed the goodbye.
//
// In a small cluster, gossip is transmitted only a few times and can miss a member that has just joined. An ack
// therefore counts only if its digest matches this node's list of live members, which also proves that the member has
// applied the goodbye. In a large cluster, any ack counts, because the lists rarely match and gossip is reliable
// enough.
func (n *Node) unconfirmed(receipts *mlnet.Receipts) []*roster.Record {
	members := n.liveMembers()
	n.roster.RLock()
	digest := binary.BigEndian.AppendUint64(nil, n.table.Digest)
	n.roster.RUnlock()
	isLarge := len(members) > part.SmallCluster
	return slices.DeleteFunc(members, func(r *roster.Record) bool {
		ack, ok := receipts.Ack(r.Key)
		return ok && (isLarge || len(ack) >= digestSize && bytes.Equal(ack[1:digestSize], digest))
	})
}

func (n *Node) awaitAcks(ctx context.Context, receipts *mlnet.Receipts, members []*roster.Record, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for len(members) > 0 && ctx.Err() == nil {
		arrived, changed := receipts.Next(), n.roster.NextChange()
		if _, ok := receipts.Ack(members[0].Key); ok || !n.roster.Record(members[0].Key).Alive() {
			members = members[1:]
			continue
		}
		select {
		case <-arrived:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// isNeeded reports whether this node should delay its shutdown even though all members have acknowledged its goodbye.
// It should if it is or recently was a home. Its leaves need time to move to another home, and members must learn of
// any leaf that has just left.
func (n *Node) isNeeded() bool {
	n.roster.RLock()
	defer n.roster.RUnlock()
	return n.home.HadLeavesLocked(n.spreadTime())
}
