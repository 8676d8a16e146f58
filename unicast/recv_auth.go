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

// verify checks env against the connection's certificate and the policy. All per-sender state depends on this check.
// If env claims a false sender, verify replaces env.From with the authenticated name.
func (m *Messenger) verify(env *codec.Envelope, in *sp.Inbound) (codec.Status, string) {
	id := m.cfg.identity
	if id == nil {
		// Without certificates, names cannot be verified and there is no policy.
		return codec.StatusOK, ""
	}
	p, err := id.Known(in.Peer)
	if err == nil && p.Name != env.From {
		err = fmt.Errorf("the message is from %s, but claims to be from %s", p.Name, env.From)
		env.From = p.Name
	}
	if err != nil {
		m.counters.addArrival(env)
		m.quiet.Warn("message rejected: sender not authenticated", slog.String("peer", env.From), slog.Any("err", err))
		return m.countResult(env, codec.StatusUnproven), err.Error()
	}
	// For a reserved topic, the package that handles it applies the policy to the application topic inside the
	// message.
	if env.Kind == codec.KindPing || protocol.IsReserved(env.Topic) || id.Allows(p, env.Kind.String(), env.Topic) {
		return codec.StatusOK, ""
	}
	m.counters.addArrival(env)
	m.NoteForbidden(env.From, env.Kind.String(), env.Topic)
	m.quiet.Warn("message rejected by the policy", slog.String("peer", env.From),
		slog.String("kind", env.Kind.String()), slog.String("topic", env.Topic))
	return m.countResult(env, codec.StatusForbidden), ""
}

func (m *Messenger) isAuthentic(env *codec.Envelope, in *sp.Inbound) bool {
	if m.cfg.identity == nil {
		return true
	}
	p, err := m.cfg.identity.Known(in.Peer)
	return err == nil && p.Name == env.From
}

// isProven reports whether verify would accept the application call env. It has no side effects.
func (m *Messenger) isProven(env *codec.Envelope, in *sp.Inbound) bool {
	id := m.cfg.identity
	if id == nil {
		return true
	}
	p, err := id.Known(in.Peer)
	return err == nil && p.Name == env.From && id.Allows(p, env.Kind.String(), env.Topic)
}

// allows reports whether the policy allows peer to send the given kind of message on topic. peer has the form of
// sp.Inbound.Peer, and "" means this node.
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

// isAuthFailure reports whether err means that node failed to authenticate or rejected this node's certificate, which a
// retry cannot fix. It returns false if a different node or program answered at the address.
func isAuthFailure(err error, node string) bool {
	if !errors.Is(err, ErrIdentity) {
		return false
	}
	if _, noTLS := errors.AsType[tls.RecordHeaderError](err); noTLS {
		// Some other program, which does not speak TLS, is at the address.
		return false
	}
	peer, refused := errors.AsType[*identity.PeerError](err)
	return !refused || peer.Name == node
}
