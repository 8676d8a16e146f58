package cluster

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/pace"
)

// Gossip reaches each node only with high probability. When many nodes join at once, a few pairs miss each other
// until memberlist's next state exchange: every 5 s in a small cluster, every 30 s at 1,000 nodes. To repair sooner,
// each ack of a probe carries a digest of the live members. A node whose digest keeps differing exchanges states
// with a peer.
//
// An ack has a byte for its form, and the digest in 8 bytes. What follows depends on the form.
const (
	ackChanging = 1 // with certificates, the node's record. Earlier releases send only this form, and ignore others
	ackSettled  = 2 // the digest of the consumer's state, in 8 bytes; see agreement

	digestSize  = 1 + 8
	settledSize = digestSize + 8

	digestIntervals = 10 // gossip intervals without an agreement before a difference counts
	digestMisses    = 2  // differences in a row
)

// comparison is what a node remembers of its peers' digests.
type comparison struct {
	mu     sync.Mutex
	agreed time.Time // of the latest match
	misses int
	next   time.Time // no repair before
	pause  time.Duration
}

// ackPayload returns what this node adds to the ack of a probe.
func (j *joiner) ackPayload() []byte {
	n := j.node
	recent, known := n.inbox.digest()
	n.mu.RLock()
	defer n.mu.RUnlock()
	if known && n.agreement.isSettled() {
		b := binary.BigEndian.AppendUint64([]byte{ackSettled}, n.table.Digest)
		return binary.BigEndian.AppendUint64(b, recent)
	}
	b := binary.BigEndian.AppendUint64([]byte{ackChanging}, n.table.Digest)
	if n.identity != nil {
		b = append(b, n.table.Get(n.key).Raw...)
	}
	return b
}

// handleAck compares a peer's digest with this node's.
func (j *joiner) handleAck(other *memberlist.Node, took time.Duration, payload []byte) {
	n := j.node
	n.timing.noteRoundTrip(other.Name, took)
	n.agreement.noteAck(payload)
	isChanging := len(payload) >= digestSize && payload[0] == ackChanging && (len(payload) > digestSize) == (n.identity != nil)
	if !isSettledAck(payload) && !isChanging {
		return // not a Parley node, or an unknown form
	}
	if isChanging && n.identity != nil {
		// The ack carries the peer's record, in case gossip has not delivered it.
		n.mergeRecord(payload[digestSize:])
	}
	n.mu.RLock()
	same := n.table.Digest == binary.BigEndian.Uint64(payload[1:digestSize])
	n.mu.RUnlock()
	if !same {
		n.agreement.noteChange()
	}
	if j.comparison.repairDue(same, time.Now(), j.repairDelay(), n.settings.profile.recheck) {
		if r := n.record(other.Name); r != nil {
			j.requestExchange(n.dialer.Addr(r))
		}
	}
}

// handleLateAck takes an ack that memberlist has ceased to wait for.
func (j *joiner) handleLateAck(key string, took time.Duration, payload []byte) {
	j.node.timing.noteLateAck(key, took)
	j.node.agreement.noteAck(payload)
}

func isSettledAck(payload []byte) bool {
	return len(payload) >= settledSize && payload[0] == ackSettled
}

// repairDelay is the time that gossip gets before a difference counts.
func (j *joiner) repairDelay() time.Duration {
	return j.node.timing.scaled(digestIntervals * j.node.timing.gossipInterval())
}

// repairDue records a comparison of member lists and reports whether to exchange states now. That is so after
// two mismatches in a row, and no sooner than delay after the last match. While repairs do not help, the pause
// between them doubles up to most.
//
// The time counts from the last match because tags and observers may never stop changing. A mismatch can be
// permanent, as when one node rejects a member that others accept.
func (c *comparison) repairDue(same bool, now time.Time, delay, most time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if same {
		c.misses = 0
		c.agreed = now
		return false
	}
	c.misses++
	if now.Sub(c.agreed) < delay || c.misses < digestMisses || now.Before(c.next) {
		// Gossip may still be on its way, or the last repair was too recent.
		return false
	}
	if now.Sub(c.next) > most { // nothing to repair for so long: the last one helped
		c.pause = 0
	}
	c.misses = 0
	first := 2 * delay
	c.pause = min(max(2*c.pause, first), max(most, first))
	c.next = now.Add(pace.Jitter(c.pause))
	return true
}

// repair exchanges states with a member whose list differs, or that has to refute a verdict.
func (j *joiner) repair(addr netip.AddrPort) {
	n := j.node
	n.count(&n.stats.Repairs)
	before := n.view.version()
	err := j.attempt(n.ctx, addr)[0]
	n.log.Debug("exchanged states to repair a member list", "addr", addr.String(), "err", err)
	if n.view.version() != before {
		j.comparison.noteHelped(time.Now().Add(j.repairDelay()))
	}
}

// noteHelped follows a repair that has changed the member list. The pause does not grow, and ends at next.
func (c *comparison) noteHelped(next time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pause = 0
	c.next = next
}
