package cluster

import (
	"math"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// What memberlist adds, in bytes. A message that does not fit a packet would stay in its queue for ever.
const (
	packetHeader  = 2
	lengthSize    = 2
	messageHeader = lengthSize + 1 // and the kind
)

const (
	// gossipQueue bounds the messages being transmitted, to 1.4 MiB at most.
	gossipQueue = 1024

	// gossipBurst is how far a node may run ahead of the budget, but at least gossipBurstPackets.
	gossipBurst        = 4 * time.Second
	gossipBurstPackets = 8
)

// gossip is the queue that memberlist takes user messages from, and the budget
// that keeps it from growing: memberlist sends every message T times from every
// node, so the cluster as a whole carries
//
//	GossipNodes/GossipInterval × floor(packet/(size+3)) / T
//
// messages a second and not one more, however many nodes it has.
type gossip struct {
	queue  memberlist.TransmitLimitedQueue
	packet int // bytes of a packet that messages can use
	config *memberlist.Config
	held   heldGossip

	mu     sync.Mutex
	tokens float64 // packets
	last   time.Time
}

func newGossip(c *memberlist.Config, members func() int64) *gossip {
	g := &gossip{config: c, packet: c.UDPBufferSize - packetHeader - len(wire.Labeled(c.Label, nil))}
	g.queue.RetransmitMult = c.RetransmitMult
	g.queue.NumNodes = func() int { return int(members()) } // memberlist's own count would take its node lock
	return g
}

// limit is the largest payload, in bytes.
func (g *gossip) limit() int { return g.packet - messageHeader - wire.MsgHeader }

// rate is the packets a second that the cluster has for new messages.
func (g *gossip) rate(members int) float64 {
	targets := min(g.config.GossipNodes, max(1, members-1))
	transmissions := g.config.RetransmitMult * int(math.Ceil(math.Log10(float64(members+1))))
	return float64(targets) / g.config.GossipInterval.Seconds() / float64(transmissions)
}

// perPacket is how many messages with a payload of size bytes share a packet.
func (g *gossip) perPacket(size int) int {
	return max(1, g.packet/(size+wire.MsgHeader+messageHeader))
}

// enqueue charges payload to the budget and, if transmit is set, queues it. A relay is never rejected: it takes what
// is left of the budget, and in a full queue it replaces the message transmitted most often.
func (g *gossip) enqueue(payload []byte, relay, transmit bool, now time.Time) (dropped bool, busy *GossipBusyError) {
	g.mu.Lock()
	defer g.mu.Unlock()
	members := g.queue.NumNodes()
	full := g.queue.NumQueued() >= gossipQueue
	rate := g.rate(members)
	cost := 1 / float64(g.perPacket(len(payload)))
	g.tokens = min(g.tokens+now.Sub(g.last).Seconds()*rate, max(gossipBurstPackets, gossipBurst.Seconds()*rate))
	g.last = now
	missing := cost - g.tokens
	if full {
		// The budget does not matter then. The caller may retry after the time of one packet.
		missing = 1
	}
	if missing > 1e-9 && !relay { // sixths do not add up to one exactly
		wait := max(time.Millisecond, time.Duration(missing/rate*float64(time.Second)))
		return false, &GossipBusyError{Size: len(payload), Rate: rate / cost, Members: members, RetryAfter: wait}
	}
	g.tokens = max(0, g.tokens-cost)
	if !transmit {
		// No peer gossips with this node, so the payload goes only to its homes or its leaves.
		return false, nil
	}
	if full {
		g.queue.Prune(gossipQueue - 1)
	}
	g.queue.QueueBroadcast(queuedMsg(wire.UserMsg(wire.MsgGossip, payload)))
	return full, nil
}

// next returns the user messages for one packet of limit bytes, each of which costs overhead.
func (g *gossip) next(overhead, limit int) [][]byte { return g.queue.GetBroadcasts(overhead, limit) }

// queued returns the number of messages being transmitted.
func (g *gossip) queued() int { return g.queue.NumQueued() }

// queuedMsg is a message on memberlist's queue.
type queuedMsg []byte

func (m queuedMsg) Invalidates(memberlist.Broadcast) bool { return false }
func (m queuedMsg) Message() []byte                       { return m }
func (m queuedMsg) Finished()                             {}
func (m queuedMsg) UniqueBroadcast()                      {}
