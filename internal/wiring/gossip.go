package wiring

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// GossipConsumer has the callbacks with which package broadcast attaches to a *cluster.Node. They may run concurrently.
type GossipConsumer struct {
	// Receive takes ownership of a payload that arrived in a datagram, in a memberlist stream or from a home. Calls come
	// from one goroutine. isGossip means that the payload was not addressed to this node, and has no carrier.
	Receive func(payload []byte, isGossip bool)

	// Answer handles a GossipPort.Call of the node from, and takes ownership of request. In a secured cluster, ctx has
	// the access.Caller. An error reaches the caller with its text, and with its ReplyStatus if it has that method.
	Answer func(ctx context.Context, from string, request []byte) ([]byte, error)

	// Digest summarizes the broadcasts that the node knows of. It is 0 if there are none. It must not block.
	Digest func() uint64

	// Compare passes the digest of a member, whose instance is 0 if it is unknown. It must not block.
	Compare func(member, digest uint64)

	// Drain waits for the delivery of pending messages. The node calls it before it leaves.
	Drain func(ctx context.Context)
}

// InexactDigest is the bit of a digest which means that an equal one does not rule out missing broadcasts. The node passes
// this value to Compare if it knows that it may lack broadcasts.
const InexactDigest = 1

// GossipPort is what a *cluster.Node offers to its GossipConsumer. All of its traffic uses the gossip port.
type GossipPort interface {
	// Attach sets the node's only consumer. Once detach has returned, its Receive is no longer called.
	Attach(consumer GossipConsumer) (detach func(), err error)

	// Peers returns the members. The caller must not modify the result. The same pointer is returned until the members
	// may have changed.
	Peers() *GossipPeers

	// Admitted returns the number of the node's own broadcasts that Admit has accepted, for any consumer.
	Admitted() uint64

	// Admit charges one of the node's own broadcasts to its rate limit.
	Admit(size int) error

	// Refuse counts a broadcast as rejected because the node's links are saturated, and returns the busy error for it.
	// rate is their current throughput, in messages per second.
	Refuse(size int, rate float64) error

	// PaceCarried charges the broadcasts that this node carries for others to a second rate limit of the same size. It
	// returns how long their sender must wait.
	PaceCarried(messages int) time.Duration

	// CountDropped counts accepted broadcasts that no member has acknowledged.
	CountDropped(messages int)

	// MaxPacket returns the largest payload of SendPacket, in bytes.
	MaxPacket() int

	// SendPacket sends a payload to the consumer of a member in one datagram, which may be lost. It fails if datagrams
	// are known not to arrive.
	SendPacket(to GossipPeer, payload []byte) error

	// RoundTrip returns the latest round-trip time to a member, or 0 if it is unknown.
	RoundTrip(to GossipPeer) time.Duration

	// Call sends request to the consumer of a node, over a connection that is kept open, and returns the reply. The
	// caller must never modify request. The error is a *GossipCallError. An outdated node takes no calls.
	Call(ctx context.Context, node string, request []byte) ([]byte, error)

	// Write sends payload to the consumer of a node in a memberlist stream, which has no reply. Consecutive payloads
	// arrive in order. The error is a *GossipCallError.
	Write(ctx context.Context, node string, payload []byte) error

	// ForwardToLeaves queues payloads for the leaves of this home, if there are any. It does not block.
	ForwardToLeaves(payloads ...[]byte)

	// Offer makes the member to compare its digest with that of the member from, or of this node if from is the zero
	// value. Like a datagram, an offer may be lost.
	Offer(from, to GossipPeer)

	// OfferToLeaves makes the leaves of this home compare their digests with this node's.
	OfferToLeaves()
}

// GossipPeers is a snapshot of the other members.
type GossipPeers struct {
	// ByInstance holds the live members, and also the failed ones, because they may return.
	ByInstance map[uint64]GossipPeer

	// IsCarrier reports whether this node sends broadcasts to the members itself. A leaf or an observer does not.
	IsCarrier bool
}

type GossipPeer struct {
	Name       string
	Instance   uint64
	Key        string // the instance's key in the node's member list
	IsAlive    bool
	IsHome     bool // of this leaf
	IsOutdated bool // it runs commit 7218594
}

// ErrNoConsumer is the cause of a GossipCallError if the node has no gossip consumer.
var ErrNoConsumer = errors.New("the node does not receive broadcasts; call broadcast.Open on it")

// These are the values of GossipCallError.Outcome, and the texts of unicast.Outcome.
const (
	NotDelivered  = "NOT DELIVERED"
	Unknown       = "UNKNOWN"
	HandlerFailed = "HANDLER FAILED"
)

// GossipCallError reports a failed GossipPort.Call or GossipPort.Write.
type GossipCallError struct {
	Node    string
	Outcome string
	Err     error

	// Status and Text are the node's answer. Status is a wirefmt.Status, or 0 if the node has not answered.
	Status uint8
	Text   string
}

func (e *GossipCallError) Error() string {
	return fmt.Sprintf("send to the gossip port of %s: %v (%s)", e.Node, e.Err, e.Outcome)
}

func (e *GossipCallError) Unwrap() error { return e.Err }
