package cluster

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
)

// This file sends the payloads of package broadcast, the gossip consumer. gossip_receive.go receives them.

// AttachGossip registers the callbacks that consume application gossip. A node can have only one consumer.
//
//   - receive is called with each payload that a peer sent with Gossip or SendReliable, and takes ownership of
//     the slice. Calls are made from a single goroutine. Payloads are unordered, because memberlist delivers a
//     backlog of packets newest first. Up to 4,096 messages or 4 MiB are queued for receive, and further
//     messages are dropped and counted.
//   - state is called during each state exchange, and returns up to 192 KiB to send to the peer.
//   - merge is called with the peer's state, unless that is empty, and takes ownership of the slice. fresh is
//     true for the first exchange since this node started.
//
// state and merge may be nil. The three callbacks may run concurrently. They must not block, or call Close,
// Leave or detach. No callback runs after detach has returned or the node has closed.
//
// Errors: [ErrAttached], [ErrClosed].
//
// Deprecated:
// Internal to Parley. Use package broadcast, or [Node.Share] for state.
func (n *Node) AttachGossip(receive func(payload []byte), state func() []byte, merge func(state []byte, fresh bool)) (detach func(), err error) {
	return n.inbox.attach(receive, &consumer{state: state, merge: merge, hasState: state != nil})
}

// Gossip queues a copy of payload for transmission to random members. memberlist does not forward the payload,
// so a receiver that sees it for the first time must call Gossip with relay set to true. If the node has no
// peers, Gossip sends nothing and returns nil.
//
// The whole cluster shares a small amount of gossip bandwidth: about 11 messages of 200 bytes per second for
// 50 nodes on a LAN. The node's own messages are rejected if they exceed that rate or if 1,024 messages are
// queued. Relayed messages count toward the rate but are always accepted. If the queue is full, a relayed
// message evicts the message that has been transmitted most often, and the eviction is counted.
//
// Errors: [*codec.LimitError] if the payload exceeds one packet, [*GossipBusyError], [ErrEmpty], [ErrClosed].
//
// Deprecated:
// Internal to Parley. Use package broadcast, or [Node.Share] for state.
func (n *Node) Gossip(payload []byte, relay bool) error {
	g := n.gossip
	if err := n.checkGossip(len(payload)); err != nil {
		return err
	}
	if n.view.isAlone() {
		n.count(&n.stats.GossipAlone)
		return nil
	}
	dropped, busy := g.enqueue(payload, relay, !n.isLeaf() && n.view.gossiping() > 1, time.Now())
	if busy != nil {
		return n.counted(&n.stats.GossipBusy, busy)
	}
	n.rounds.wake()
	msg := wire.UserMsg(wire.MsgGossip, payload)
	n.whenOpen(len(msg), func() { n.gossipOverControl(msg, relay) })
	if dropped {
		n.count(&n.stats.GossipDropped)
		n.quiet.Warn("gossip dropped: relayed traffic exceeds the cluster's capacity", "queued", gossipQueue)
	}
	if relay {
		n.count(&n.stats.GossipRelayed)
	} else {
		n.count(&n.stats.GossipSent)
	}
	return nil
}

func (n *Node) checkGossip(size int) error {
	switch limit := n.gossip.limit(); {
	case n.stopping():
		return n.closedError("gossip")
	case size == 0:
		return fmt.Errorf("cluster: gossip: %w", ErrEmpty)
	case size > limit:
		return fmt.Errorf("cluster: gossip: %w", &codec.LimitError{What: "gossip payload", Size: size, Limit: limit})
	}
	return nil
}

func (n *Node) gossipOverControl(msg []byte, relay bool) {
	// A message that a leaf relays came from its homes, so it is not sent back to them.
	if !relay {
		n.homes.gossip(msg)
	}
	n.forwardToLeaves(msg)
}

func (n *Node) forwardToLeaves(msg []byte) {
	if missed := n.homeServer.broadcast(msg); missed > 0 {
		n.count(&n.stats.GossipDropped)
		n.quiet.Warn("gossip not forwarded to some leaves: their send queues are full", "leaves", missed)
	}
}

const reliableTimeout = 30 * time.Second

// SendReliable is an internal transport and does not send application messages. To send a message to a node,
// call [github.com/parley-mesh/parley/unicast.Messenger.Send] or [github.com/parley-mesh/parley.Send].
//
// It writes payload to the gossip consumer of node over a new TCP connection. A nil error means only that the
// bytes were written: the receiver may still reject or drop them, and they do not reach its unicast handler. A
// payload for this node is delivered directly.
//
// If ctx has no deadline, the timeout is 30 s. The receiver allows 10 s for each 64 KiB (30 s with WAN).
//
// Errors:
//   - [*LookupError], [*codec.LimitError] above about 16 MiB, [ErrEmpty], [ErrClosed].
//   - The cause of ctx, or a network error. The payload may still have arrived.
//
// Deprecated:
// Internal to Parley. Use unicast.Messenger.Send, package broadcast, or [Node.Share] for state.
func (n *Node) SendReliable(ctx context.Context, node string, payload []byte) (err error) {
	op := "send to " + node
	switch {
	case n.stopping():
		return n.closedError(op)
	case len(payload) == 0:
		return fmt.Errorf("cluster: %s: %w", op, ErrEmpty)
	case len(payload) > maxReliable:
		return fmt.Errorf("cluster: %s: %w", op, &codec.LimitError{What: "payload", Size: len(payload), Limit: maxReliable})
	case ctx.Err() != nil:
		return fmt.Errorf("cluster: %s: %w", op, context.Cause(ctx))
	}
	if node != n.name {
		if err := n.gate.Await(ctx); err != nil {
			return fmt.Errorf("cluster: %s: %w", op, err)
		}
	}
	r, err := n.liveMember(node)
	if err != nil {
		return err
	}
	if r.Key == n.key {
		n.inbox.deliver(payload, true)
		n.count(&n.stats.ReliableSent)
		return nil
	}
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, reliableTimeout, fmt.Errorf("not written within %v", reliableTimeout))
		defer cancel()
	}
	if err := n.sendStream(ctx, r, wire.UserMsg(wire.MsgDirect, payload)); err != nil {
		n.count(&n.stats.ReliableFailed)
		if n.stopping() {
			return n.closedError(op)
		}
		return fmt.Errorf("cluster: %s at %v: %w", op, r.Addr, cmp.Or(contextErr(ctx), err))
	}
	n.count(&n.stats.ReliableSent)
	return nil
}

// maxHeld limits the bytes that heldGossip buffers. Each deferred call is charged an additional heldCost.
const (
	maxHeld  = 4 << 20
	heldCost = 256
)

// heldGossip queues the sending and applying of broadcasts while the node may have missed a revocation (Node.gate is
// closed). The calling goroutines cannot block instead, because they also handle membership traffic.
type heldGossip struct {
	mu    sync.Mutex
	steps []func()
	bytes int
}

// whenOpen runs step immediately if Node.gate is open, and otherwise defers it until the gate opens. size is the number
// of bytes that step retains. Node.mu is not held.
func (n *Node) whenOpen(size int, step func()) {
	if n.gate.IsOpen() {
		step()
		return
	}
	h := &n.gossip.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bytes+size+heldCost > maxHeld {
		n.count(&n.stats.GossipDropped)
		n.quiet.Warn("gossip dropped: the buffer filled while this node was fetching revocations from other members", "bytes", maxHeld)
		return
	}
	h.bytes += size + heldCost
	h.steps = append(h.steps, step)
	if len(h.steps) == 1 && !n.spawn(n.runHeld) {
		n.count(&n.stats.GossipDropped)
		h.steps, h.bytes = nil, 0
	}
}

func (n *Node) runHeld() {
	_ = n.gate.Await(n.ctx) // if the node stops first, the loop counts the steps as dropped
	for _, step := range n.gossip.held.take() {
		if n.gate.Await(n.ctx) == nil {
			step()
		} else {
			n.count(&n.stats.GossipDropped)
		}
	}
}

func (h *heldGossip) take() []func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	steps := h.steps
	h.steps, h.bytes = nil, 0
	return steps
}

// These constants are memberlist's framing overhead in bytes. The payload limit must allow for them, because a message
// that does not fit in a packet would stay queued forever.
const (
	packetHeader  = 2
	lengthSize    = 2
	messageHeader = lengthSize + 1 // length and message type
)

const (
	// gossipQueue is the maximum number of queued messages, which take at most 1.4 MiB. A full queue rejects the node's
	// own messages as busy, and drops a queued message for each one that the node relays.
	gossipQueue = 1024

	// A burst may contain as much traffic as the rate limit allows in gossipBurst, or gossipBurstPackets packets if
	// that is more.
	gossipBurst        = 4 * time.Second
	gossipBurstPackets = 8
)

// gossip holds the queue of outgoing user messages, and the rate limit that keeps the queue from growing. Every node
// transmits every message T times, so the whole cluster can carry at most
//
//	GossipNodes/GossipInterval × floor(packet/(size+3)) / T
//
// messages per second, where size includes the 2-byte wire.MsgHeader. Adding nodes does not add capacity.
type gossip struct {
	queue  memberlist.TransmitLimitedQueue
	packet int // bytes per packet available to messages
	config *memberlist.Config
	held   heldGossip
	direct directState

	mu     sync.Mutex
	tokens float64 // token bucket level, in packets
	last   time.Time
}

func newGossip(c *memberlist.Config, members func() int64) *gossip {
	g := &gossip{config: c, packet: c.UDPBufferSize - packetHeader - len(wire.Labeled(c.Label, nil))}
	g.queue.RetransmitMult = c.RetransmitMult
	g.queue.NumNodes = func() int { return int(members()) } // Memberlist.NumMembers would take memberlist's node lock
	return g
}

func (g *gossip) limit() int { return g.packet - messageHeader - wire.MsgHeader }

// rate returns how many packets of new messages the cluster can carry per second.
func (g *gossip) rate(members int) float64 {
	targets := min(g.config.GossipNodes, max(1, members-1))
	transmissions := g.config.RetransmitMult * int(math.Ceil(math.Log10(float64(members+1))))
	return float64(targets) / g.config.GossipInterval.Seconds() / float64(transmissions)
}

func (g *gossip) perPacket(size int) int {
	return max(1, g.packet/(size+wire.MsgHeader+messageHeader))
}

// refillLocked adds the tokens that have accrued by now, and returns the size of the bucket. g.mu is held.
func (g *gossip) refillLocked(rate float64, now time.Time) (size float64) {
	size = max(gossipBurstPackets, gossipBurst.Seconds()*rate)
	g.tokens = min(g.tokens+now.Sub(g.last).Seconds()*rate, size)
	g.last = now
	return size
}

// hasSpareBudget reports whether the token bucket is more than half full. A direct broadcast is resent by gossip only
// in that case, so that the resends cannot starve nodes that depend on gossip.
func (g *gossip) hasSpareBudget(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	size := g.refillLocked(g.rate(g.queue.NumNodes()), now)
	return g.tokens > size/2
}

// enqueue charges payload to the rate limit and, if transmit is set, queues it. A relayed message is never rejected:
// it uses whatever tokens remain, and if the queue is full it evicts the most transmitted message.
func (g *gossip) enqueue(payload []byte, relay, transmit bool, now time.Time) (dropped bool, busy *GossipBusyError) {
	g.mu.Lock()
	defer g.mu.Unlock()
	members := g.queue.NumNodes()
	full := g.queue.NumQueued() >= gossipQueue
	rate := g.rate(members)
	cost := 1 / float64(g.perPacket(len(payload)))
	g.refillLocked(rate, now)
	missing := cost - g.tokens
	if full {
		// The queue is full, so reject the node's own message even if there are enough tokens. RetryAfter is then the
		// time needed to send one packet.
		missing = 1
	}
	if missing > 1e-9 && !relay { // tolerate floating-point rounding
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

func (g *gossip) next(overhead, limit int) [][]byte { return g.queue.GetBroadcasts(overhead, limit) }

func (g *gossip) queued() int { return g.queue.NumQueued() }

type queuedMsg []byte

func (m queuedMsg) Invalidates(memberlist.Broadcast) bool { return false }
func (m queuedMsg) Message() []byte                       { return m }
func (m queuedMsg) Finished()                             {}
func (m queuedMsg) UniqueBroadcast()                      {}

// maxGossipState is the maximum size in bytes of the state that the consumer registered with
// [Node.AttachGossip] can add to a state exchange. A larger state is omitted and counted in
// Stats.StateTooLarge.
const maxGossipState = 192 << 10

// maxReliable is the maximum payload size of [Node.SendReliable] in bytes. It allows for the largest message
// body plus its envelope.
const maxReliable = 16<<20 + codec.EnvelopeOverhead
