// Package access passes the inputs of security decisions between Parley's packages: the node's identity and binding, and
// the authenticated sender of a message.
package access

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/friend"
)

// Caller is the sender of a message to a reserved topic of a node that has an identity.
type Caller struct {
	Receiver *identity.Identity // the receiving node, whose policy applies
	Peer     string             // the sender's authenticated name, as returned by identity.Peer.String
	IsSelf   bool               // the node sent the message to itself, which is always allowed

	isDelegated bool
}

type callerKey struct{}

func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// PeerOf returns the authenticated sender in ctx. It is empty if this node sent the message directly to itself, or if
// ctx has no caller, as in an insecure cluster.
func PeerOf(ctx context.Context) string {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c.Peer
}

// OnBehalfOf replaces the caller in ctx with origin, the original sender of a forwarded message. Revocations do not
// apply to origin, because its message was accepted earlier and machines are routinely revoked when they are retired.
func OnBehalfOf(ctx context.Context, origin string) context.Context {
	c, found := ctx.Value(callerKey{}).(Caller)
	if !found {
		return ctx
	}
	name, _, _ := strings.Cut(origin, " ")
	return WithCaller(ctx, Caller{Receiver: c.Receiver, Peer: origin, IsSelf: name == c.Receiver.Name(), isDelegated: true})
}

// Receiver applies a node's policy to the [Caller] in a context. A context without a caller gets only what the policy
// grants to every node.
type Receiver struct {
	Identity *identity.Identity // nil allows everything
}

// Allows reports whether the policy lets the caller in ctx use topic for a kind of message.
func (r Receiver) Allows(ctx context.Context, kind, topic string) bool {
	return r.decide(ctx, func(id *identity.Identity, p *identity.Peer) bool { return id.Allows(p, kind, topic) })
}

// AllowsSome reports whether Allows is true for any topic.
func (r Receiver) AllowsSome(ctx context.Context, kind string) bool {
	return r.decide(ctx, func(id *identity.Identity, p *identity.Peer) bool { return id.AllowsSome(p, kind) })
}

func (r Receiver) decide(ctx context.Context, allows func(*identity.Identity, *identity.Peer) bool) bool {
	c, found := ctx.Value(callerKey{}).(Caller)
	if !found {
		return r.Identity == nil || allows(r.Identity, new(identity.Peer)) // only node:* matches a peer without a name
	}
	if c.IsSelf {
		return true
	}
	if c.isDelegated {
		peer, err := friend.Of(c.Receiver).ParsePeer(c.Peer)
		if err != nil { // the message was stored before the cluster was secured
			peer = new(identity.Peer)
		}
		return allows(c.Receiver, peer)
	}
	peer, err := friend.Of(c.Receiver).Known(c.Peer)
	return err == nil && allows(c.Receiver, peer)
}

// GateOf returns the gate of the node that uses id, or nil if id is nil or has no gate. A nil gate is always open.
func GateOf(id *identity.Identity) *gate.Gate {
	if id == nil {
		return nil
	}
	return friend.Of(id).Gate.Load()
}
