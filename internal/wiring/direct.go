package wiring

import (
	"context"
	"time"
)

// DirectGossip is the internal API of a *cluster.Node with which package broadcast sends best-effort messages to each
// member directly, instead of gossiping them.
type DirectGossip interface {
	// DirectPeers returns the members that direct broadcasts go to. The caller must not modify the result, which is
	// the same pointer until something may have changed.
	DirectPeers() *DirectPeers

	// AdmitDirect charges a payload of that size to the node's rate limit. It returns the errors of Gossip.
	AdmitDirect(size int) error

	// RefuseDirect counts a payload that the node's links cannot carry, and returns the busy error for it. rate is
	// the number of messages per second that they currently carry.
	RefuseDirect(size int, rate float64) error

	// GossipAgain gossips a payload that some members already have, and reports false if that would take more
	// than a share of the gossip budget.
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
	// Receive replaces the consumer's receive function for payloads that were addressed to this node, not gossiped.
	Receive func(payload []byte)

	// Drain waits for the delivery of pending messages. The node calls it before it leaves.
	Drain func(ctx context.Context)
}

// DirectPeers is a snapshot of the other members that accept direct broadcasts.
type DirectPeers struct {
	// ByInstance has the live members, and the failed ones, which may return. It is nil if this node is a leaf or an
	// observer, or has stopped.
	ByInstance map[uint64]DirectPeer

	// NeedsGossip means that new broadcasts must be gossiped: the cluster is large, a member runs an earlier release,
	// or this node is a leaf, an observer or alone.
	NeedsGossip bool
}

type DirectPeer struct {
	Name       string
	Key        string // the instance's key in the node's member list
	IsAlive    bool
	HasMailbox bool
}

// ReservedLimiter is a sender or mailbox that limits the size of messages on reserved topics.
type ReservedLimiter interface{ MaxReserved() int }
