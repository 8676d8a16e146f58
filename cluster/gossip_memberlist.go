package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// delegate implements all of memberlist's callbacks. It passes alive messages to member_table.go, which emits the
// events. Package mlnet has already decrypted each packet and dropped duplicates of gossip that this node forwarded.
// memberlist's Node.Name is the instance key, "name~instance". gossip_memberlist_test.go tests each rule below.
//
// The lock order is memberlist's node lock, then Node.mu, then any other lock in this package. The exceptions, which
// are taken first, are the locks of conflicts.resolveAll, publisher.flush, joiner.savePeers, homes.lockSeed,
// verifier.checkCertificates, Node.finishJoin, gossipPort.Peers, Map.lockKey and the gossip consumer's callbacks.
//
//   - NotifyAlive, NotifyJoin, NotifyUpdate and NotifyLeave run under the node lock, and so never concurrently. Their
//     only call into memberlist is sendPacket, which does not take that lock.
//   - NotifyAlive sees every alive message, from gossip and from state exchanges. If it returns nil and the message
//     has new information, NotifyJoin or NotifyUpdate is called before the lock is released.
//   - The other callbacks run concurrently, without the node lock. None of them may wait for the network.
//   - Nothing calls memberlist while Node.mu is held. Node.log never blocks, so it may be used under any lock.
//   - Callbacks about peers do not occur until Transport.Start, which is called after Node.ml is set.
type delegate struct {
	n        *Node
	admitted *roster.Record // passed from NotifyAlive to the NotifyJoin or NotifyUpdate of the same message
}

// NotifyAlive parses and admits an alive message. If it returns an error, memberlist neither applies nor gossips the
// message.
func (d *delegate) NotifyAlive(peer *memberlist.Node) (err error) {
	n := d.n
	defer n.rounds.wake()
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
		err = n.admit(d.admitted)
		n.sendRejection(d.admitted, err)
	}
	if err != nil && err != errDeparted && err != errLeafRecord && !isUnknownCertificate(err) {
		n.quiet.Warn("rejected a member", "peer", fmt.Sprintf("%.80q", peer.Name), "addr", peerAddr(peer).String(), "err", err)
	}
	return err
}

// memberlistProtocol pins the protocol version of every node, regardless of memberlist's default. A member with a
// different version would make every state exchange in the cluster fail.
const memberlistProtocol = memberlist.ProtocolVersion2Compatible

// NotifyJoin applies the admitted record of an instance that memberlist did not know or considered dead.
func (d *delegate) NotifyJoin(peer *memberlist.Node) {
	d.NotifyUpdate(peer)
	if peer.Name != d.n.key {
		d.n.rounds.add(peer)
		d.n.publisher.sendCertificate(d.admitted)
	}
}

func (d *delegate) NotifyUpdate(peer *memberlist.Node) {
	n := d.n
	if peer.Name == n.key {
		n.publisher.notePublished(peer.Meta) // the table has the record already
		return
	}
	r := new(*d.admitted) // copy, because other goroutines read the table's records without a lock
	r.Gossiped = true
	n.mu.Lock()
	defer n.mu.Unlock()
	n.table.InMemberlist[r.Key] = r.Stamp
	n.liveness.stopLocked(r)
	n.applyLocked(r)
	n.noteGossipedLocked(r.Key)
	n.timing.tuneLocked()
}

// noteGossipedLocked sets Record.Gossiped, which is missing from a record that first arrived by another route. n.mu is
// held.
func (n *Node) noteGossipedLocked(key string) {
	if r := n.table.Get(key); r != nil && !r.Gossiped {
		updated := *r
		updated.Gossiped = true
		n.table.Put(&updated)
		n.view.advance()
	}
}

// NotifyLeave is called when memberlist considers an instance gone, whether it left or crashed. If the instance is
// still listed as alive, it is marked as failed unless it passes a liveness check. A graceful leave is recorded
// separately, when its goodbye message arrives.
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

func (d *delegate) NodeMeta(int) []byte { return d.n.record(d.n.key).Raw }

func (d *delegate) NotifyMsg(msg []byte) { d.n.handleMsg(msg) }

func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState and MergeRemoteState exchange a wire.State. memberlist merges its own node list before it calls
// MergeRemoteState.
func (d *delegate) LocalState(bool) []byte { return d.n.joiner.localState() }
func (d *delegate) MergeRemoteState(b []byte, _ bool) {
	d.n.rounds.wake()
	d.n.joiner.mergeState(b)
}

func (d *delegate) AckPayload() []byte { return d.n.joiner.ackPayload() }
func (d *delegate) NotifyPingComplete(peer *memberlist.Node, took time.Duration, payload []byte) {
	d.n.joiner.handleAck(peer, took, payload)
}
