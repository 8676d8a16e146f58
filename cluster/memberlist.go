package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// delegate has all of memberlist's callbacks. This file follows an alive message from memberlist to the event.
// Before that, mlnet's readPackets has decrypted the packet and dropped copies of gossip that this node has passed on.
// memberlist's Node.Name is the key of an instance, "name~instance". memberlist_test.go tests each rule below.
//
// Locks are taken in this order: memberlist's node lock, Node.mu, then any other lock of this package.
// The exceptions come before all of these: the locks of conflicts.resolveAll, publisher.flush and the gossip
// consumer's callbacks.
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

// parseAlive returns the record in an alive message, if it agrees with memberlist's unsigned fields around it.
func (v *verifier) parseAlive(peer *memberlist.Node) (*roster.Record, error) {
	n := v.node
	addr := peerAddr(peer)
	rejected := &n.stats.Rejected
	var err error
	r := n.record(peer.Name) // most messages repeat the stored record
	if unchanged := r.Alive() && r.FirstAddr == addr && bytes.Equal(r.Raw, peer.Meta); !unchanged {
		r, err = v.parseRecord(peer.Meta, addr) // signed.go, for unsigned records too
	}
	switch {
	case err != nil:
		return nil, err
	case r.Key != peer.Name:
		return nil, n.counted(&rejected.Name, fmt.Errorf("metadata is that of %s", r.Key))
	case r.FirstAddr != addr:
		return nil, n.counted(&rejected.Address, fmt.Errorf("the gossiped address %v differs from the signed one, %v", addr, r.FirstAddr))
	case peer.PCur != memberlistProtocol || peer.PMin > peer.PCur || peer.PMax < peer.PCur || peer.DMin != 0 || peer.DCur != 0:
		return nil, n.counted(&rejected.Protocol, fmt.Errorf("memberlist protocol %d (%d to %d), delegate protocol %d (%d to %d)",
			peer.PCur, peer.PMin, peer.PMax, peer.DCur, peer.DMin, peer.DMax))
	}
	return r, nil
}

func peerAddr(peer *memberlist.Node) netip.AddrPort {
	ip, _ := netip.AddrFromSlice(peer.Addr)
	return netip.AddrPortFrom(ip.Unmap(), peer.Port)
}

// memberlistProtocol is the protocol version of every node, whatever memberlist's default is. A member with
// another version would make every state exchange of the cluster fail.
const memberlistProtocol = memberlist.ProtocolVersion2Compatible

// admit returns why memberlist may not accept the record, or nil. A goodbye is applied here already, because
// memberlist ignores that of an instance which it holds dead.
func (n *Node) admit(r *roster.Record) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.timing.tuneLocked() // a change of the load can be applied only under the node lock
	known := n.table.Get(r.Key)
	rejected := &n.stats.Rejected
	if n.presence.isVouchedForLocked(r) || known != nil && known.Leaf && known.Stamp >= r.Stamp {
		// One of the two nodes is a leaf, or this is late gossip from the time before the peer became one.
		return errLeafRecord
	}
	if known != nil && r.Leaving {
		n.applyLocked(r)
	}
	stale := known == nil && n.isStaleLocked(r)
	switch {
	case n.table.HasLeft(r.Key) && (!r.Leaving || stale): // the goodbye itself passes, for memberlist to gossip it
		return n.counted(&rejected.Departed, errDeparted)
	case r.Contradicts(known):
		return n.counted(&rejected.Address, errors.New("the instance has signed another address or role before"))
	case stale:
		return n.counted(&rejected.Stale, errStale)
	case !n.table.MayHold(r.Key):
		return n.counted(&rejected.Members, errFull)
	case known == nil && !n.table.MemberlistHolds(r.Key) && !n.limiter.Allow(fmt.Sprint("instance ", r.Observer, " ", r.Name), instanceRate):
		// The name restarts too often; see instanceRate.
		return n.counted(&rejected.Members, errInstances)
	}
	return nil
}

var (
	errDeparted   = errors.New("the instance has left")
	errLeafRecord = errors.New("memberlist has nothing to do with leaves")
	errStale      = errors.New("a newer instance of the node is known")
	errFull       = errors.New("the member limit is reached")
	errInstances  = errors.New("the name has too many live or recent instances")
)

// instanceRate limits the new instances of one name, and separately its new observers. memberlist keeps a dead
// instance in every state exchange for half a minute, and then until its round of probes is complete.
var instanceRate = pace.Rate{Every: 500 * time.Millisecond, Burst: 64}

// isStaleLocked reports whether a signed record is older than the current instance of its name, as a replay is. An
// instance with a revoked certificate does not count: a thief could have given it the highest epoch. Instances of
// this node's own name are left to conflict.go. n.mu is held.
func (n *Node) isStaleLocked(r *roster.Record) bool {
	current := n.table.Current(r.Name)
	return r.Signed() && !r.Observer && r.Name != n.name && current != nil && current.Epoch > r.Epoch && n.verifier.certificateError(current) == nil
}

// tellRejected sends an instance the reason why admit rejected it, where that helps.
func (n *Node) tellRejected(r *roster.Record, err error) {
	if err == nil || err == errDeparted || err == errLeafRecord || !n.limiter.Allow("rejected "+r.Name, replyRate) {
		return
	}
	current := n.current(r.Name)
	switch {
	case err == errStale && current != nil: // if its clock went back, it raises its epoch
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgRecord, current.Raw))
	case err == errFull: // for its log
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullCluster}))
	case err == errInstances:
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullName}))
	}
}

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
	r := d.admitted
	if peer.Name == n.key {
		n.publisher.notePublished(peer.Meta) // the table has the record already
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.table.InMemberlist[r.Key] = r.Stamp
	n.liveness.stopLocked(r)
	n.applyLocked(r)
	n.timing.tuneLocked()
}

// applyLocked combines a peer's valid record with what is known about the instance, and stores the result. n.mu is held.
func (n *Node) applyLocked(r *roster.Record) {
	known := n.table.Get(r.Key)
	switch {
	case known == nil: // its first record
	case known.Status == roster.Left, r.Contradicts(known):
		return // only a new instance can come back or move
	case known.Alive() && known.Addr == r.Addr && bytes.Equal(known.Raw, r.Raw):
		return // nothing has changed, as after a refuted verdict
	case !r.Signed() || r.Stamp > known.Stamp || r.Leaving: // newer; memberlist has ordered the unsigned ones
		if known.Alive() && r.Stamp > known.Stamp {
			n.gossipAges.Observe(time.Since(time.UnixMilli(int64(r.Stamp))))
		}
		r = r.Inherit(known)
	case known.Alive():
		return // an older record, or a replay
	default:
		r = known.With(roster.Alive) // a failed instance is back, with a signed record that is not newer
	}
	for service, endpoint := range r.Services {
		n.catalog.noteIfDisallowed(r, service, endpoint)
	}
	if r.Leaving {
		n.noteGoodbyeLocked(r.Key)
	} else if err := n.verifier.certificateError(r); err != nil { // revoked or expired since it was parsed
		r = n.verifier.withInvalidCertificate(r, err)
	}
	n.storeLocked(r)
	if n.presence.isVouchedForLocked(r) {
		// The record alone does not keep it alive. A home has to vouch for it within the grace time.
		n.liveness.stopLocked(r)
		n.presence.failUnlessVouchedLocked(r.Key)
	} else if known != nil && known.Leaf {
		// A leaf has become a member. Liveness checks keep it listed until memberlist has heard of it.
		n.liveness.checkOrFailLocked(r.Key)
	}
	if r.Alive() && r.Name == n.name {
		// Another instance of this node's name.
		n.conflicts.wake()
	}
}

// mergeRecord takes a signed record from an ack, a state exchange or a user message. These ways bypass memberlist, whose
// alive messages a forged incarnation can block. It returns the record, or nil if it is invalid or this node's own.
func (n *Node) mergeRecord(raw []byte) *roster.Record {
	if n.identity == nil {
		n.count(&n.stats.Rejected.Unsigned)
		return nil
	}
	r, err := n.verifier.parseRecord(raw, netip.AddrPort{})
	if err != nil && !isUnknownCertificate(err) {
		n.quiet.Warn("rejected a record", "err", err)
	}
	if err != nil || r.Key == n.key {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	ownName := n.conflicts.noteOwnNameLocked(r)
	known := n.table.Get(r.Key)
	switch {
	case known.Alive(), known != nil && r.Leaving:
		// An update or a goodbye, which needs no proof that the instance runs.
		n.applyLocked(r)
	case r.Leaving:
		// The goodbye of an unknown instance keeps late gossip from listing it.
		n.noteGoodbyeLocked(r.Key)
	case n.table.HasLeft(r.Key), ownName:
		// A record from before the goodbye, or one of this node's name, which conflict.go checks.
	case n.isStaleLocked(r):
		n.count(&n.stats.Rejected.Stale)
	case n.table.MayList(r.Name) && n.liveness.hasRoomLocked():
		n.liveness.startLocked(r) // the record alone could be a replay
	}
	return r
}

// isReplacedLocked reports whether a newer instance of the name is alive. n.mu is held.
func (n *Node) isReplacedLocked(r *roster.Record) bool {
	current := n.table.Current(r.Name)
	return current.Alive() && current.Key != r.Key && current.Outranks(r)
}

// storeLocked puts a record into the table. If its name then stands for another record, it emits the event and wakes
// the watchers. Every change of the member list, expiry aside, passes through here. n.mu is held.
func (n *Node) storeLocked(r *roster.Record) {
	previous := n.table.Get(r.Key)
	before, after := n.table.Put(r)
	n.homeServer.tellLocked(previous, r)
	n.presence.updateWatchLocked(r)
	n.dialer.noteRecordLocked(previous, r)
	if !r.Leaf {
		n.agreement.noteChange()
	}
	if n.publisher.saysLeafLocked() && !r.Leaf {
		n.homes.wake() // a home may have left, or a member have come that can be one
	}
	if r.Observer && !r.Alive() && r.Key != n.key {
		// A departed observer is not listed, so its record is of no use.
		n.table.Remove(r.Key)
	}
	n.view.countMembersLocked()
	n.view.advance()
	if before == after {
		// The record is that of an observer, or of an instance that does not stand for its name.
		return
	}
	switch {
	case after.Alive() && before.Alive() && before.Key == after.Key:
		n.view.emitLocked(EventUpdated, after)
	case after.Alive():
		// A new name, a restart, or the return of a failed instance.
		n.view.emitLocked(EventJoined, after)
	case before == nil, after == nil: // never seen alive, or no longer listed
	case before.Key == after.Key && before.Status == after.Status:
		// A departed member has only changed in detail, as by Forget.
	case after.Status == roster.Left:
		n.view.emitLocked(EventLeft, after)
	default:
		n.view.emitLocked(EventFailed, after)
	}
	n.catalog.updateFetchLocked(r.Name, after)
	n.view.noteChange()
	n.catalog.updateWatchersLocked(r.Name, after)
}

// expire removes the members that departed long ago, and the revoked ones.
func (n *Node) expire() {
	n.verifier.unlistRevoked()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.table.Expire(time.Now(), LeftRetention, FailedRetention) {
		n.view.advance()
	}
	n.timing.forgetExpiredLocked()
	n.dialer.ExpireLocked(n.table)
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

// markFailedLocked lists a live instance as failed, unless memberlist holds it alive. n.mu is held.
func (n *Node) markFailedLocked(key string) {
	if r := n.table.Get(key); r.Alive() && (n.presence.isVouchedForLocked(r) || !n.table.MemberlistHolds(key)) {
		n.storeLocked(r.With(roster.Failed))
		n.joiner.wakeRejoin()
	}
}

// noteNews follows a packet with gossip about a member, in either direction.
func (n *Node) noteNews() {
	n.rounds.wake()
	n.agreement.noteChange()
}

// NodeMeta returns this node's record, for memberlist.Create and UpdateNode.
func (d *delegate) NodeMeta(int) []byte { return d.n.record(d.n.key).Raw }

// NotifyMsg takes a user message, from a packet or a stream.
func (d *delegate) NotifyMsg(msg []byte) { d.n.handleMsg(msg) }

// GetBroadcasts fills a packet with user messages of Node.Gossip.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	if !d.n.gate.IsOpen() || d.n.rounds.isDrawing() {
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

// memberlistConfig returns the configuration, without the transport.
func (n *Node) memberlistConfig() *memberlist.Config {
	c := new(n.settings.profile.memberlist)
	if n.settings.hooks.memberlist != nil {
		n.settings.hooks.memberlist(c)
	}
	c.Name = n.key
	c.Label = n.settings.Cluster
	c.ProtocolVersion = memberlistProtocol
	c.UDPBufferSize = n.settings.fitMTU(c.UDPBufferSize)
	if n.Keys() != nil {
		c.UDPBufferSize -= mlnet.EncryptionOverhead
	}
	c.Logger = log.New(n.adapter, "", 0)
	d := &delegate{n: n}
	c.Delegate, c.Events, c.Alive, c.Ping = d, d, d, d
	return c
}
