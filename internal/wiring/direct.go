package wiring

import (
	"context"
	"time"
)

// DirectGossip is the internal API of a *cluster.Node with which package broadcast sends best-effort messages to each
// member directly, instead of gossiping them.
type DirectGossip interface {
	// DirectPeers returns the members that direct broadcasts go to. The caller must not modify the result. The same
	// pointer is returned until the members may have changed.
	DirectPeers() *DirectPeers

	// AdmitDirect charges size bytes to the node's rate limit. It returns the same errors as Gossip.
	AdmitDirect(size int) error

	// RefuseDirect counts a payload as rejected because the node's links are saturated, and returns the busy error for
	// it. rate is their current throughput, in messages per second.
	RefuseDirect(size int, rate float64) error

	// GossipAgain gossips a payload that some members already have. It returns false instead if that would use too much
	// of the gossip budget.
	GossipAgain(payload []byte) bool

	// CountDropped counts accepted messages that were not delivered to a live member.
	CountDropped(messages int)

	// MaxPacket returns the largest payload of SendPacket and of Gossip, in bytes.
	MaxPacket() int

	// SendPacket sends a payload to the gossip consumer of a member in one datagram, which may be lost. It
	// fails if datagrams are known not to arrive.
	SendPacket(to DirectPeer, payload []byte) error

	// RoundTrip returns the latest round-trip time to a member, or 0 if it is unknown.
	RoundTrip(to DirectPeer) time.Duration

	// ForwardToLeaves queues a payload for the leaves of this home, if there are any. It does not block.
	ForwardToLeaves(payload []byte)

	// SetDirectConsumer extends the attached gossip consumer.
	SetDirectConsumer(DirectConsumer)
}

// DirectConsumer has the callbacks of a gossip consumer that sends directly.
type DirectConsumer struct {
	// Receive handles payloads that were sent directly to this node, instead of the consumer's usual receive function.
	Receive func(payload []byte)

	// Drain waits for the delivery of pending messages. The node calls it before it leaves.
	Drain func(ctx context.Context)
}

// DirectPeers is a snapshot of the other members that accept direct broadcasts.
type DirectPeers struct {
	// ByInstance holds the live members, and also the failed ones, because they may return. It is nil if this node is a
	// leaf or an observer, or has stopped.
	ByInstance map[uint64]DirectPeer

	// NeedsGossip means that new broadcasts must be gossiped: the cluster is large, or this node is a leaf, an
	// observer or alone.
	NeedsGossip bool
}

type DirectPeer struct {
	Name       string
	Key        string // the instance's key in the node's member list
	IsAlive    bool
	HasMailbox bool
}
