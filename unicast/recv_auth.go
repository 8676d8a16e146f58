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
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
)

// verify checks env against the connection's certificate and the policy. All per-sender state depends on this check.
// If env claims a false sender, verify replaces env.From with the authenticated name.
func (m *Messenger) verify(conn *inboundConn, env *wirefmt.Envelope, in *sp.Inbound) (wirefmt.Status, string) {
	id := m.cfg.identity
	if id == nil {
		// Without certificates, names cannot be verified and there is no policy.
		return wirefmt.StatusOK, ""
	}
	p, err := conn.authenticate(id, in)
	if err == nil && p.Name != env.From {
		err = fmt.Errorf("the message is from %s, but claims to be from %s", p.Name, env.From)
		env.From = p.Name
	}
	if err != nil {
		m.counters.addArrival(env)
		m.quiet.Warn("message rejected: sender not authenticated", slog.String("peer", env.From), slog.Any("err", err))
		return m.countResult(env, wirefmt.StatusUnproven), err.Error()
	}
	// For a reserved topic, the package that handles it applies the policy to the application topic inside the
	// message.
	if env.Kind == codec.KindPing || protocol.IsReserved(env.Topic) || id.Allows(p, env.Kind.String(), env.Topic) {
		return wirefmt.StatusOK, ""
	}
	m.counters.addArrival(env)
	m.noteForbidden(env.From, env.Kind.String(), env.Topic)
	m.quiet.Warn("message rejected by the policy", slog.String("peer", env.From),
		slog.String("kind", env.Kind.String()), slog.String("topic", env.Topic))
	return m.countResult(env, wirefmt.StatusForbidden), ""
}

func (m *Messenger) isAuthentic(conn *inboundConn, env *wirefmt.Envelope, in *sp.Inbound) bool {
	if m.cfg.identity == nil {
		return true
	}
	p, err := conn.authenticate(m.cfg.identity, in)
	return err == nil && p.Name == env.From
}

// authenticate returns the holder of the connection's certificate, or an error if it has been revoked. It repeats the
// check only when the revocations may have changed.
func (conn *inboundConn) authenticate(id *identity.Identity, in *sp.Inbound) (_ *identity.Peer, err error) {
	if rules := id.Changed(); conn.peer == nil || conn.peerRules != rules {
		conn.peerRules = rules
		conn.peer, err = friend.Of(id).Known(in.Peer)
	}
	return conn.peer, err
}

// allows reports whether the policy allows peer to send the given kind of message on topic. peer has the form of
// sp.Inbound.Peer, and "" means this node.
func (m *Messenger) allows(peer, kind, topic string) bool {
	if m.cfg.identity == nil || peer == "" {
		return true
	}
	p, err := friend.Of(m.cfg.identity).Known(peer)
	return err == nil && m.cfg.identity.Allows(p, kind, topic)
}

// policyChanged returns a channel that is closed when the policy or the revocations may have changed.
func (m *Messenger) policyChanged() <-chan struct{} {
	if m.cfg.identity == nil {
		return nil
	}
	return m.cfg.identity.Changed()
}

// withCaller adds the sender of a message to the context of a reservedFunc. in is nil for this node's own message.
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

// Allows reports whether this node's policy permits a sender to send the given kind of message, such as "broadcast" or
// "outbox", on topic. ctx must be the context passed to the function of [Messenger.Reserve], which identifies the
// sender. Without a policy, everything is allowed.
func (a messengerAPI) Allows(ctx context.Context, kind, topic string) bool {
	return access.Receiver{Identity: a.cfg.identity}.Allows(ctx, kind, topic)
}

// AllowsSome reports whether [Messenger.Allows] returns true for at least one topic.
func (a messengerAPI) AllowsSome(ctx context.Context, kind string) bool {
	return access.Receiver{Identity: a.cfg.identity}.AllowsSome(ctx, kind)
}

// OnForbidden sets a function that is called whenever the policy rejects a message. The function must not
// block or retain its arguments.
func (a messengerAPI) OnForbidden(f func(from, kind, topic string)) { a.onForbidden.Store(&f) }

// noteForbidden reports a message that another package rejected because of the policy. It calls the function
// that was set with OnForbidden, if any.
func (m *Messenger) noteForbidden(from, kind, topic string) {
	if f := m.onForbidden.Load(); f != nil {
		(*f)(from, kind, topic)
	}
}
