package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// delegate has all of memberlist's callbacks. An alive message goes from here to member_table.go, which emits the event.
// Before that, mlnet's readPackets has decrypted the packet and dropped copies of gossip that this node has passed on.
// memberlist's Node.Name is the key of an instance, "name~instance". gossip_memberlist_test.go tests each rule below.
//
// Locks are taken in this order: memberlist's node lock, Node.mu, then any other lock of this package.
// The exceptions come before all of these: the locks of conflicts.resolveAll, publisher.flush, joiner.remember and the
// gossip consumer's callbacks.
//
//   - NotifyAlive, NotifyJoin, NotifyUpdate and NotifyLeave run under the node lock, so one at a time. Their only
//     call into memberlist is sendPacket, which does not take that lock.
//   - NotifyAlive sees every alive message, from gossip and from state exchanges. If it returns nil and the message
//     is news, NotifyJoin or NotifyUpdate follows before the lock is released.
//   - The other callbacks run concurrently, without the node lock. None of them may wait for the network.
//   - Nothing calls memberlist while Node.mu is held. Node.log never blocks, so it may be used under any lock.
//   - Callbacks about peers begin with Transport.Start, after Node.ml is set.
type delegate struct {
	n        *Node
	admitted *roster.Record // from NotifyAlive to the NotifyJoin or NotifyUpdate of the same message
}

// NotifyAlive parses and admits an alive message. After an error memberlist neither applies nor gossips it.
func (d *delegate) NotifyAlive(peer *memberlist.Node) (err error) {
	n := d.n
	defer n.rounds.wake()
	if peer.Name == n.key {
		return nil // memberlist itself refutes what peers say about this node
	}
	d.admitted, err = n.verifier.parseAlive(peer)
	if err == nil {
		err = n.admit(d.admitted)
		n.tellRejected(d.admitted, err)
	}
	if err != nil && err != errDeparted && err != errLeafRecord && !isUnknownCertificate(err) {
		n.quiet.Warn("rejected a member", "peer", fmt.Sprintf("%.80q", peer.Name), "addr", peerAddr(peer).String(), "err", err)
	}
	return err
}

// memberlistProtocol is the protocol version of every node, whatever memberlist's default is. A member with
// another version would make every state exchange of the cluster fail.
const memberlistProtocol = memberlist.ProtocolVersion2Compatible

// NotifyJoin applies the admitted record of an instance that was unknown to memberlist, or dead.
func (d *delegate) NotifyJoin(peer *memberlist.Node) {
	d.NotifyUpdate(peer)
	if peer.Name != d.n.key {
		d.n.rounds.add(peer)
		d.n.publisher.sendCertificate(d.admitted)
	}
}

// NotifyUpdate applies the admitted record of an instance whose metadata has changed, or, for NotifyJoin, that joined.
func (d *delegate) NotifyUpdate(peer *memberlist.Node) {
	n := d.n
	if peer.Name == n.key {
		n.publisher.notePublished(peer.Meta) // the table has the record already
		return
	}
	r := new(*d.admitted) // it may be the table's record, which others read without a lock
	r.Broadcasts = transportOf(peer)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.table.InMemberlist[r.Key] = r.Stamp
	n.liveness.stopLocked(r)
	n.applyLocked(r)
	n.noteTransportLocked(r.Key, r.Broadcasts)
	n.timing.tuneLocked()
}

// NotifyLeave is memberlist's verdict that an instance is gone, after a goodbye and after a crash alike. A goodbye
// has already changed the record, or will correct it. So a live instance has failed, unless it passes liveness checks.
func (d *delegate) NotifyLeave(peer *memberlist.Node) {
	n := d.n
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.table.InMemberlist, peer.Name)
	n.rounds.retire(peer.Name, n.table.HasLeft(peer.Name))
	n.rounds.wake()
	n.liveness.checkOrFailLocked(peer.Name)
	n.timing.tuneLocked()
}

// NodeMeta returns this node's record, for memberlist.Create and UpdateNode.
func (d *delegate) NodeMeta(int) []byte { return d.n.record(d.n.key).Raw }

// NotifyMsg takes a user message, from a packet or a stream.
func (d *delegate) NotifyMsg(msg []byte) { d.n.handleMsg(msg) }

// GetBroadcasts fills a packet with user messages of Node.Gossip.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	if !d.n.gate.IsOpen() || d.n.rounds.isDraining() {
		// The messages wait for the gate, or for rounds.nextPacket to add them itself.
		return nil
	}
	return d.n.gossip.next(overhead, limit)
}

// LocalState and MergeRemoteState carry a wire.State. memberlist merges its own list of nodes first.
func (d *delegate) LocalState(bool) []byte { return d.n.joiner.localState() }
func (d *delegate) MergeRemoteState(b []byte, _ bool) {
	d.n.rounds.wake()
	d.n.joiner.mergeState(b)
}

// AckPayload and NotifyPingComplete carry the digest of the member list in the acks of probes.
func (d *delegate) AckPayload() []byte { return d.n.joiner.ackPayload() }
func (d *delegate) NotifyPingComplete(peer *memberlist.Node, took time.Duration, payload []byte) {
	d.n.joiner.handleAck(peer, took, payload)
}
