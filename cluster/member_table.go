package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file contains the code that updates the table of instances, followed by the code that reads it. A record
// arrives from memberlist (admit), directly from a peer (mergeRecord) or from a home (leaf_presence.go), and passes
// through applyLocked to storeLocked.

// admit decides whether memberlist may accept a gossiped record, and returns the reason if not. If the record is a
// goodbye, admit also applies it to the table, because memberlist ignores the goodbye of an instance that it considers
// dead.
func (n *Node) admit(r *roster.Record) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.timing.tuneLocked() // called here because it needs memberlist's node lock, which admit's caller holds
	known := n.table.Get(r.Key)
	rejected := &n.stats.Rejected
	if n.presence.reliesOnHomesLocked(r) || known != nil && known.Leaf && known.Stamp >= r.Stamp {
		// Leaves take no part in gossip. Either the peer or this node is a leaf, or the record is delayed gossip from
		// before the peer became a leaf.
		return errLeafRecord
	}
	if known != nil && r.Leaving {
		n.applyLocked(r)
	}
	stale := known == nil && n.isStaleLocked(r)
	switch {
	case n.table.HasLeft(r.Key) && (!r.Leaving || stale): // let the goodbye itself through, so that memberlist gossips it
		return n.counted(&rejected.Departed, errDeparted)
	case r.Contradicts(known):
		return n.counted(&rejected.Address, errors.New("the instance previously signed a different address or role"))
	case stale:
		return n.counted(&rejected.Stale, errStale)
	case !n.table.MayHold(r.Key):
		return n.counted(&rejected.Members, errFull)
	case known == nil && !n.table.MemberlistHolds(r.Key) && !n.limiter.Allow(fmt.Sprint("instance ", r.Observer, " ", r.Name), instanceRate):
		return n.counted(&rejected.Members, errInstances)
	}
	return nil
}

var (
	errDeparted   = errors.New("the instance has left")
	errLeafRecord = errors.New("a leaf's record is not valid in memberlist gossip")
	errStale      = errors.New(wiretext.StaleInstance)
	errFull       = errors.New("the member limit has been reached")
	errInstances  = errors.New("the name has too many live or recent instances")
)

// instanceRate limits how fast new instances of one name are admitted. Observers have a separate limit at the same
// rate. Even a dead instance is costly, because memberlist includes it in every state exchange for at least 30 s.
var instanceRate = pace.Rate{Every: 500 * time.Millisecond, Burst: 64}

// isStaleLocked reports whether a signed record is older than the current instance of its name, as a replayed record
// would be. A current instance with a revoked certificate is ignored, because an attacker with the stolen key could
// have given it the highest epoch. member_conflict.go handles instances with this node's own name. n.mu is held.
func (n *Node) isStaleLocked(r *roster.Record) bool {
	current := n.table.Current(r.Name)
	return r.Signed() && !r.Observer && r.Name != n.name && current != nil && current.Epoch > r.Epoch && certificateError(n.identity, current) == nil
}

func (n *Node) sendRejection(r *roster.Record, err error) {
	if err == nil || err == errDeparted || err == errLeafRecord || !n.limiter.Allow("rejected "+r.Name, replyRate) {
		return
	}
	current := n.current(r.Name)
	switch {
	// Send the record that outranks the peer, so that the peer can raise its epoch if its clock went backward.
	case err == errStale && current != nil:
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgRecord, current.Raw))
	case err == errFull: // lets the peer log the reason
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullCluster}))
	case err == errInstances:
		_ = n.sendPacket(r, wire.UserMsg(wire.MsgFull, []byte{wire.FullName}))
	}
}

// mergeRecord applies a signed record from an ack, a state exchange or a user message. Such records bypass memberlist,
// so they arrive even if a forged incarnation number makes memberlist ignore the peer's alive messages. mergeRecord
// returns the parsed record, or nil if it is invalid or this node's own.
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
		// An update or a goodbye needs no liveness check.
		n.applyLocked(r)
	case r.Leaving:
		// Record the unknown instance's goodbye, so that delayed gossip does not list it.
		n.noteGoodbyeLocked(r.Key)
	case n.table.HasLeft(r.Key), ownName:
		// Ignore the record of an instance that has left. member_conflict.go handles records with this node's name.
	case n.isTooOldLocked(r.Key):
		// The record does not show the version, but an earlier message did.
	case n.isStaleLocked(r):
		n.count(&n.stats.Rejected.Stale)
	case n.table.HasCapacityFor(r) && n.liveness.hasCapacityLocked():
		n.liveness.startLocked(r) // check liveness first, because the record could be a replay
	}
	return r
}

// applyLocked combines a peer's valid record with what is known about the instance, and stores the result. n.mu is held.
func (n *Node) applyLocked(r *roster.Record) {
	known := n.table.Get(r.Key)
	switch {
	case known == nil:
	case known.Status == roster.Left, r.Contradicts(known):
		return // an instance cannot return after leaving, or contradict its signed record
	case known.Alive() && known.Addr == r.Addr && bytes.Equal(known.Raw, r.Raw):
		return // no change, as after a refutation
	// The record is newer. An unsigned record always counts as newer, because memberlist has already ordered those.
	case !r.Signed() || r.Stamp > known.Stamp || r.Leaving:
		if known.Alive() && r.Stamp > known.Stamp {
			n.gossipAges.Observe(time.Since(time.UnixMilli(int64(r.Stamp))))
		}
		r = r.Inherit(known)
	case known.Alive():
		return // an older record, or a replay
	default:
		r = known.With(roster.Alive) // a failed instance has returned without a newer record
	}
	for service, endpoint := range r.Services {
		n.catalog.noteIfDisallowed(r, service, endpoint)
	}
	if r.Leaving {
		n.noteGoodbyeLocked(r.Key)
	} else if err := certificateError(n.identity, r); err != nil { // revoked or expired since it was parsed
		r = n.verifier.withInvalidCertificate(r, err)
	}
	n.storeLocked(r)
	if n.presence.reliesOnHomesLocked(r) {
		// memberlist does not probe between these nodes, because one of them is a leaf. The peer is marked as failed
		// unless a home reports it as alive within the grace period.
		n.liveness.stopLocked(r)
		n.presence.failUnlessReportedLocked(r.Key)
	} else if known != nil && known.Leaf {
		// A leaf has become a member. Liveness checks keep it listed until memberlist learns of it.
		n.liveness.checkOrFailLocked(r.Key)
	}
	if r.Alive() && r.Name == n.name {
		n.conflicts.wake()
	}
}

// storeLocked stores a record in the table. If that changes the current record for the name, it emits an event and
// wakes the watchers. Removals, such as expiry, bypass it. n.mu is held.
func (n *Node) storeLocked(r *roster.Record) {
	previous := n.table.Get(r.Key)
	before, after := n.table.Put(r)
	n.homeServer.notifyClientsLocked(previous, before, r)
	n.presence.updateWatchLocked(r)
	n.protocols.recordStoredLocked(previous, r)
	n.dialer.noteRecordLocked(previous, r)
	if !r.Leaf {
		n.agreement.noteChange()
	}
	if n.selfLocked().Leaf && !r.Leaf {
		n.homes.wake() // a home may have left, or a possible home may have joined
	}
	if r.Observer && !r.Alive() && r.Key != n.key {
		// Observers are never listed, so a departed one need not be kept.
		n.table.Remove(r.Key)
	}
	n.view.countMembersLocked()
	n.view.advance()
	if before == after {
		// The member list is unchanged: the record belongs to an observer, or to an instance that another has replaced.
		return
	}
	n.view.noteRecord(after)
	n.joiner.noteRecordLocked(before, after)
	switch {
	case after.Alive() && before.Alive() && before.Key == after.Key:
		n.view.emitLocked(EventUpdated, after)
	case after.Alive():
		// The node is new, has restarted, or has recovered from a failure.
		n.view.emitLocked(EventJoined, after)
	case before == nil, after == nil: // never seen alive, or no longer listed
	case before.Key == after.Key && before.Status == after.Status:
		// Only the details of a departed member changed, for example through Forget.
	case after.Status == roster.Left:
		n.view.emitLocked(EventLeft, after)
	default:
		n.view.emitLocked(EventFailed, after)
	}
	n.catalog.updateFetchLocked(r.Name, after)
	n.view.noteChange()
	n.catalog.updateWatchersLocked(r.Name, after)
}

// markFailedLocked marks a live instance as failed, unless memberlist considers it alive. n.mu is held.
func (n *Node) markFailedLocked(key string) {
	if r := n.table.Get(key); r.Alive() && (n.presence.reliesOnHomesLocked(r) || !n.table.MemberlistHolds(key)) {
		n.storeLocked(r.With(roster.Failed))
		n.joiner.wakeRejoin()
	}
}

// applyGoodbye marks a peer as left after its unsigned goodbye, even if the peer was already marked as failed.
func (n *Node) applyGoodbye(key string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.table.Get(key)
	switch {
	case key == n.key:
		// A peer cannot say goodbye for this node.
	case n.identity != nil: // with certificates, a goodbye must be signed
		n.count(&n.stats.Rejected.Unsigned)
	case r == nil:
		// The goodbye may have overtaken the alive message. Recording it causes that message to be rejected.
		n.noteGoodbyeLocked(key)
	case r.Status != roster.Left:
		n.noteGoodbyeLocked(key)
		n.storeLocked(r.With(roster.Left))
	}
}

// noteGoodbyeLocked records that an instance has left gracefully, and stops monitoring it. Call it before storing the
// instance's new status. n.mu is held.
func (n *Node) noteGoodbyeLocked(key string) {
	if !n.table.NoteGoodbye(key) {
		// The goodbye is a repeat, or the instance was not listed as alive.
		return
	}
	r := n.table.Get(key)
	n.liveness.stopLocked(r)
	if winner := n.table.Current(r.Name); !r.Observer && r.Name != n.name && winner.Addr != r.Addr {
		n.quiet.Line("conflict "+r.Name, slog.LevelWarn, "two nodes ran under the same name, and the older one has stopped; unless it was being replaced, give each node a unique name",
			"peer", r.Name, "addr", winner.Addr.String(), "stopped", r.Addr.String())
	}
	// Inject a leave message into the local memberlist, because the one that the peer gossips can be lost when many
	// nodes leave at once. memberlist would then keep probing the departed nodes, blame their silence on this node's
	// health, and probe up to eight times more slowly.
	if r.Observer {
		// An observer gossips no leave message, so do not wait for one to arrive.
		n.declareLeftAfter(key, 0)
	} else {
		n.declareLeftAfter(key, spreadIntervals)
	}
}

func (n *Node) declareLeftAfter(key string, intervals time.Duration) {
	n.spawn(func() {
		if await.Sleep(n.ctx, intervals*n.settings.gossipInterval()) {
			n.declareLeft(key)
		}
	})
}

// declareLeft injects a leave message for the instance into memberlist, which gossips it. The message's incarnation
// number is higher than any real one, but low enough for a running instance to refute.
func (n *Node) declareLeft(key string) {
	// Setting From equal to Node marks the instance as left rather than dead, so it receives no more gossip.
	n.transport.Inject(wire.Message(wire.KindDead, "Incarnation", uint32(1<<30), "Node", key, "From", key))
}

func (n *Node) expire() {
	n.verifier.unlistRevoked()
	n.joiner.expireAbsent()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.table.Expire(time.Now(), LeftRetention, FailedRetention) {
		n.view.advance()
	}
	n.timing.forgetExpiredLocked()
	n.dialer.ExpireLocked(n.table)
}

// selfLocked returns this node's own record, which exists once Start has opened the ports. n.mu is held.
func (n *Node) selfLocked() *roster.Record { return n.table.Get(n.key) }

// findLocked returns the listed record for name, or nil. This node's own name always resolves to this node, unless it
// is an observer. n.mu is held.
func (n *Node) findLocked(name string) *roster.Record {
	if name == n.name && !n.settings.Observer {
		return n.selfLocked()
	}
	if r := n.table.Current(name); r != nil && !r.Forgotten {
		return r
	}
	if name == n.name {
		// An observer finds itself only if no member has its name.
		return n.selfLocked()
	}
	return nil
}

// findOrRevokedLocked is like findLocked, but also returns a revoked member that is no longer listed. n.mu is held.
func (n *Node) findOrRevokedLocked(name string) *roster.Record {
	if r := n.findLocked(name); r != nil {
		return r
	}
	if r := n.table.Current(name); r != nil && isRevoked(r) {
		return r
	}
	return nil
}

func (n *Node) collect(records func() iter.Seq[*roster.Record]) []*roster.Record {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return slices.Collect(records())
}

func (n *Node) records() []*roster.Record {
	records := n.collect(n.table.Listed)
	slices.SortFunc(records, func(a, b *roster.Record) int { return strings.Compare(a.Name, b.Name) })
	return records
}

// gossipers returns the listed members that are not leaves, unordered. Its cost is independent of the number of
// leaves.
func (n *Node) gossipers() []*roster.Record { return n.collect(n.table.Gossipers) }

func (n *Node) live() []*roster.Record {
	return slices.DeleteFunc(n.collect(n.table.Listed), func(r *roster.Record) bool { return !r.Alive() })
}

// livePeers returns the other live instances, observers included.
func (n *Node) livePeers() []*roster.Record {
	return slices.DeleteFunc(n.collect(n.table.All), func(r *roster.Record) bool { return !r.Alive() || r.Key == n.key })
}

func (n *Node) record(key string) *roster.Record {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.table.Get(key)
}

func (n *Node) current(name string) *roster.Record {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.table.Current(name)
}

// n.mu is held.
func (n *Node) isReplacedLocked(r *roster.Record) bool {
	current := n.table.Current(r.Name)
	return current.Alive() && current.Key != r.Key && current.Supersedes(r)
}

// isAloneLocked reports whether at most one instance is alive, not counting observers. Unless this node is an observer,
// that means that it has no live peers. n.mu is held.
func (n *Node) isAloneLocked() bool { return n.table.Live-n.table.Observers <= 1 }

// isMember reports whether the transport may probe an instance at addr. Without this check, memberlist would keep
// probing an instance briefly after its goodbye.
func (n *Node) isMember(key string, addr netip.AddrPort) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	r := n.table.Get(key)
	return n.table.HasAddress(key, addr) || r != nil && !r.Leaf && n.dialer.PacketAddr(r) == addr
}
