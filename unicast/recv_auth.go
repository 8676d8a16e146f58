package unicast

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
)

// verify checks env against the connection's certificate and the policy. All state that is kept by
// sender relies on it. After a rejection From is the authenticated name, if there is one.
func (m *Messenger) verify(env *codec.Envelope, in *sp.Inbound) (codec.Status, string) {
	id := m.cfg.identity
	if id == nil {
		// Without certificates a name is only a claim, and there is no policy.
		return codec.StatusOK, ""
	}
	p, err := id.Known(in.Peer)
	if err == nil && p.Name != env.From {
		// The rejection is counted for the node that sent it, and not for the one that it names.
		err = fmt.Errorf("the message is from %s, but claims to be from %s", p.Name, env.From)
		env.From = p.Name
	}
	if err != nil {
		m.counters.addArrival(env)
		m.quiet.Warn("message rejected: sender not authenticated", slog.String("peer", env.From), slog.Any("err", err))
		return m.countResult(env, codec.StatusUnproven), err.Error()
	}
	// The package behind a reserved topic applies the policy itself, to the user's topic inside.
	if env.Kind == codec.KindPing || protocol.IsReserved(env.Topic) || id.Allows(p, env.Kind.String(), env.Topic) {
		return codec.StatusOK, ""
	}
	m.counters.addArrival(env)
	m.NoteForbidden(env.From, env.Kind.String(), env.Topic)
	m.quiet.Warn("message rejected by the policy", slog.String("peer", env.From),
		slog.String("kind", env.Kind.String()), slog.String("topic", env.Topic))
	return m.countResult(env, codec.StatusForbidden), ""
}

// isAuthentic reports whether env has the name that the certificate of its connection has, if there are certificates.
func (m *Messenger) isAuthentic(env *codec.Envelope, in *sp.Inbound) bool {
	if m.cfg.identity == nil {
		return true
	}
	p, err := m.cfg.identity.Known(in.Peer)
	return err == nil && p.Name == env.From
}

// isProven reports whether verify would accept env, a user's call. It counts nothing.
func (m *Messenger) isProven(env *codec.Envelope, in *sp.Inbound) bool {
	id := m.cfg.identity
	if id == nil {
		return true
	}
	p, err := id.Known(in.Peer)
	return err == nil && p.Name == env.From && id.Allows(p, env.Kind.String(), env.Topic)
}

// allows reports whether the policy lets peer, named as a connection is, send such a thing. "" is this node itself.
func (m *Messenger) allows(peer, kind, topic string) bool {
	if m.cfg.identity == nil || peer == "" {
		return true
	}
	p, err := m.cfg.identity.Known(peer)
	return err == nil && m.cfg.identity.Allows(p, kind, topic)
}

// policyChanged returns a channel that is closed when the policy or the revocations may have changed.
func (m *Messenger) policyChanged() <-chan struct{} {
	if m.cfg.identity == nil {
		return nil
	}
	return m.cfg.identity.Changed()
}

// Allows reports whether this node's policy permits a sender to send the given kind of message, such as
// "broadcast" or "outbox", on topic. ctx must be the context passed to a [ReservedFunc], which identifies the
// sender. Without a policy, everything is allowed.
//
// Deprecated:
// Internal to Parley. A [Handler] does not need to check, because it receives only messages that the policy
// allows.
func (m *Messenger) Allows(ctx context.Context, kind, topic string) bool {
	if access.Answer(ctx, m.cfg.identity) {
		return false
	}
	return access.Receiver{}.Allows(ctx, kind, topic) // a context without a caller is that of this node's own call
}

// AllowsSome reports whether [Messenger.Allows] returns true for at least one topic.
//
// Deprecated:
// Internal to Parley. A [Handler] does not need to check, because it receives only messages that the policy
// allows.
func (m *Messenger) AllowsSome(ctx context.Context, kind string) bool {
	return access.Receiver{}.AllowsSome(ctx, kind)
}

// withCaller adds the sender of a message to the context of a ReservedFunc. in is nil for this node's own message.
func (m *Messenger) withCaller(ctx context.Context, in *sp.Inbound) context.Context {
	if m.cfg.identity == nil {
		return ctx
	}
	caller := access.Caller{Receiver: m.cfg.identity, IsSelf: in == nil}
	if in != nil {
		caller.Peer = in.Peer
	}
	return access.WithCaller(ctx, caller)
}

// isAuthFailure reports whether node itself failed to authenticate, or rejected this node. No retry
// changes that. Any other ErrIdentity means that another node has its address.
func isAuthFailure(err error, node string) bool {
	if !errors.Is(err, ErrIdentity) {
		return false
	}
	if _, noTLS := errors.AsType[tls.RecordHeaderError](err); noTLS {
		// Whatever has the address now does not speak TLS.
		return false
	}
	peer, refused := errors.AsType[*identity.PeerError](err)
	return !refused || peer.Name == node
}
