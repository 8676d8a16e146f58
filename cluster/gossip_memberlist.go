package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/liveness"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// delegate implements all of memberlist's callbacks. It passes alive messages to package liveness. Package
// mlnet has already decrypted each packet and dropped duplicates of gossip that this node forwarded. memberlist's
// Node.Name is the instance key, "name~instance". gossip_memberlist_test.go tests each rule below.
//
// The lock order is memberlist's node lock, then the roster's lock, then any other lock in this package. The
// exceptions, which are taken first, are the locks of conflicts.resolveAll, publisher.Flush, joiner.savePeers,
// Leaf.lockSeed, enforcer.checkCertificates, Node.finishJoin, gossipPort.Peers, Map.lockKey and the gossip consumer's
// callbacks.
//
//   - NotifyAlive, NotifyJoin, NotifyUpdate and NotifyLeave run under the node lock, and so never concurrently. Their
//     only call into memberlist is SendPacket, which does not take that lock.
//   - NotifyAlive sees every alive message, from gossip and from state exchanges. If it returns nil and the message
//     has new information, NotifyJoin or NotifyUpdate is called before the lock is released.
//   - The other callbacks run concurrently, without the node lock. None of them may wait for the network.
//   - Nothing calls memberlist while the roster's lock is held. Node.log never blocks, so it may be used under any lock.
//   - Callbacks about peers do not occur until Transport.Start, which is called after Node.ml is set.
type delegate struct {
	n        *Node
	admitted *roster.Record // passed from NotifyAlive to the NotifyJoin or NotifyUpdate of the same message
}

// NotifyAlive parses and admits an alive message. If it returns an error, memberlist neither applies nor gossips the
// message.
func (d *delegate) NotifyAlive(peer *memberlist.Node) (err error) {
	n := d.n
	defer n.rounds.Wake()
	if peer.Name == n.key {
		return nil // memberlist itself refutes wrong claims about this node
	}
	d.admitted, err = n.verifier.parseAlive(peer)
	if err == nil && wire.IsTooOld(peer.DMax) {
		tooOld := tooOldError(d.admitted)
		n.refuseTooOld(tooOld)
		return tooOld
	}
	if err == nil {
		n.roster.Lock()
		n.timing.tuneLocked() // called here because it needs memberlist's node lock
		err = n.liveness.AdmitLocked(d.admitted)
		n.roster.Unlock()
		n.sendRejection(d.admitted, err)
	}
	if err != nil && err != roster.ErrDeparted && err != liveness.ErrLeafRecord && !isUnknownCertificate(err) {
		n.quiet.Warn("rejected a member", "peer", fmt.Sprintf("%.80q", peer.Name), "addr", peerAddr(peer).String(), "err", err)
	}
	return err
}

var rejectionRate = pace.Rate{Every: 40 * time.Millisecond, Burst: 1}

func (n *Node) sendRejection(r *roster.Record, err error) {
	if err == nil || err == roster.ErrDeparted || err == liveness.ErrLeafRecord || !n.limiter.Allow("rejected "+r.Name, rejectionRate) {
		return
	}
	current := n.roster.Current(r.Name)
	switch {
	// Send the record that outranks the peer, so that the peer can raise its epoch if its clock went backward.
	case err == roster.ErrStale && current != nil:
		_ = n.dialer.SendPacket(r, wire.UserMsg(wire.MsgRecord, current.Raw))
	case err == roster.ErrFull: // lets the peer log the reason
		_ = n.dialer.SendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullCluster}))
	case err == roster.ErrInstances:
		_ = n.dialer.SendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullName}))
	}
}

// memberlistProtocol pins the protocol version of every node, regardless of memberlist's default. A member with a
// different version would make every state exchange in the cluster fail.
const memberlistProtocol = memberlist.ProtocolVersion2Compatible

// NotifyJoin applies the admitted record of an instance that memberlist did not know or considered dead.
func (d *delegate) NotifyJoin(peer *memberlist.Node) {
	d.NotifyUpdate(peer)
	if peer.Name != d.n.key {
		d.n.rounds.Add(peer)
		d.n.publisher.SendCertificate(d.admitted)
	}
}

func (d *delegate) NotifyUpdate(peer *memberlist.Node) {
	n := d.n
	if peer.Name == n.key {
		n.publisher.NotePublished(peer.Meta) // the table has the record already
		return
	}
	n.roster.Lock()
	defer n.roster.Unlock()
	n.liveness.ReportAliveLocked(d.admitted)
	n.timing.tuneLocked()
}

// NotifyLeave is called for a graceful leave too, but that is recorded separately, when its goodbye message arrives.
func (d *delegate) NotifyLeave(peer *memberlist.Node) {
	n := d.n
	n.roster.Lock()
	defer n.roster.Unlock()
	n.rounds.Retire(peer.Name, n.table.HasLeft(peer.Name))
	n.rounds.Wake()
	n.liveness.ReportGoneLocked(peer.Name)
	n.timing.tuneLocked()
}

func (d *delegate) NodeMeta(int) []byte { return d.n.roster.Self().Raw }

func (d *delegate) NotifyMsg(msg []byte) { d.n.handleMsg(msg) }

func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState and MergeRemoteState exchange a wire.State. memberlist merges its own node list before it calls
// MergeRemoteState.
func (d *delegate) LocalState(bool) []byte { return d.n.exchanges.localState() }
func (d *delegate) MergeRemoteState(b []byte, _ bool) {
	d.n.rounds.Wake()
	d.n.exchanges.mergeState(b)
}

func (d *delegate) AckPayload() []byte { return d.n.exchanges.ackPayload() }
func (d *delegate) NotifyPingComplete(peer *memberlist.Node, took time.Duration, payload []byte) {
	d.n.exchanges.handleAck(peer, took, payload)
}
