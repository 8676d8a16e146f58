package sp

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// ConnInfo describes a connection to Config.Identify, before its first message.
type ConnInfo struct {
	// Remote is the peer's address, and Local this side's.
	Remote, Local net.Addr
	// TLS is the state of the connection, with the peer's certificates; nil without
	// TLS.
	TLS *tls.ConnectionState
	// Dialed is true on the side that dialed.
	Dialed bool
}

type peerInfo struct {
	name         string               // the name from Config.Identify or Config.Identity, or ""
	node         string               // see Inbound.Node
	tls          *tls.ConnectionState // nil without TLS
	handshakeRTT time.Duration        // time between the two SP headers; 0 if unknown

	headerDue time.Time // deadline for the listener's SP header; zero if it has arrived; see Early

	succeeds []byte    // the ID of the connection that this accepted connection replaces
	renew    time.Time // when to replace a dialed connection; zero for never
	renewBy  time.Time // when to retire the connection even if it has no replacement
}

type unidentified struct{ err error }

func (e *unidentified) Error() string   { return "peer rejected: " + e.err.Error() }
func (e *unidentified) Unwrap() []error { return []error{ErrIdentity, e.err} }

func (set *settings) namesPeers() bool { return set.Identify != nil || set.Identity != nil }

func (set *settings) authenticate(ctx context.Context, conn net.Conn, state *tls.ConnectionState, dialed bool, deadline time.Time) (peerInfo, error) {
	peer := peerInfo{tls: state}
	if set.followed != "" {
		peer.node = set.Node
	}
	if set.Identity != nil {
		p, err := set.Identity.Peer(state)
		if err == nil && dialed && set.Node != "" && p.Name != set.Node {
			err = &identity.PeerError{Name: p.Name, Err: fmt.Errorf("%w (expected %s)", identity.ErrNotMeant, set.Node)}
		}
		if err == nil {
			err = set.checkPolicy(p)
		}
		if err != nil {
			return peer, &unidentified{err}
		}
		peer.name, peer.node = p.String(), p.Name
		return peer, nil
	}
	if set.Identify == nil {
		return peer, nil
	}
	ctx, cancel := context.WithDeadlineCause(ctx, deadline,
		fmt.Errorf("not identified within %v: %w", set.HandshakeTimeout, context.DeadlineExceeded))
	defer cancel()
	name, err := set.callIdentify(ctx, ConnInfo{Remote: conn.RemoteAddr(), Local: conn.LocalAddr(), TLS: state, Dialed: dialed})
	if err == nil && ctx.Err() != nil {
		err = await.Cause(ctx) // the result came too late
	}
	if err != nil {
		return peer, &unidentified{err}
	}
	peer.name = name
	return peer, nil
}

func (set *settings) callIdentify(ctx context.Context, c ConnInfo) (name string, err error) {
	defer func() {
		if value := recover(); value != nil {
			set.reportPanic("Config.Identify", c.Remote, value)
			err = fmt.Errorf("panic in Config.Identify: %v", value)
		}
	}()
	return set.Identify(ctx, c)
}

// withNodeOf returns cfg with the binding, the router and the identity of the node behind dir. It omits the identity if
// cfg has its own authentication. A Plain cfg gets only the binding, because routed connections would bypass the
// firewall that may be its only protection.
func (cfg Config) withNodeOf(dir hosted) Config {
	host := access.HostOf(dir)
	cfg.wired().Binding = host.Binding
	if cfg.Plain {
		return cfg
	}
	cfg.wired().Router = host.Router
	if host.Identity != nil && cfg.TLS == nil && cfg.Identify == nil {
		cfg.Identity = host.Identity
		cfg.TLS = stream.PrepareTLS(host.Identity.TLS())
	}
	return cfg
}

var errForbidden = errors.New("the policy does not allow it")

func (set *settings) checkPolicy(p *identity.Peer) error {
	switch {
	case set.offered != "" && !set.Identity.Allows(p, "sp", set.offered):
		return &identity.PeerError{Name: p.Name, Err: fmt.Errorf("%w: sp %s", errForbidden, set.offered)}
	case set.followed != "" && !set.Identity.MayOffer(p, set.followed):
		return &identity.PeerError{Name: p.Name, Err: fmt.Errorf("%w: offer %s", errForbidden, set.followed)}
	}
	return nil
}

func (set *settings) checkTrust(state *tls.ConnectionState) error {
	peer, err := set.Identity.Peer(state)
	if err == nil {
		err = set.checkPolicy(peer)
	}
	if err != nil {
		return &unidentified{err}
	}
	return nil
}

// permitFor returns the permit that pauses a connection while this node may have missed a revocation. It returns nil
// without an Identity.
func (set *settings) permitFor(state *tls.ConnectionState) *gate.Permit {
	if set.Identity == nil {
		return nil
	}
	g := access.GateOf(set.Identity).Between(set.Identity.Certificate(), state.PeerCertificates[0])
	return g.Permit(func() error { return set.checkTrust(state) })
}

func (p *pipe) reauthenticate() {
	if err := p.set.awaitUntrusted(p.peer.tls, p.closed); err != nil {
		p.broken(err)
	}
}

// awaitUntrusted blocks until the peer is no longer trusted, and returns the reason: its certificate was revoked or has
// expired, its CA was removed, or the policy forbids it. It returns nil once the channel is closed. It rechecks at
// least once a minute, because the clock may jump.
func (set *settings) awaitUntrusted(state *tls.ConnectionState, closed <-chan struct{}) error {
	for {
		changed := set.Identity.Changed()
		if err := set.checkTrust(state); err != nil {
			return err
		}
		left := time.Until(state.PeerCertificates[0].NotAfter)
		if left < 0 { // the peer has a newer certificate for the same key
			left = time.Until(friend.Of(set.Identity).Charter.Latest(state.PeerCertificates[0]).NotAfter)
		}
		select {
		case <-changed:
		case <-time.After(min(max(left, 0)+time.Millisecond, time.Minute)):
		case <-closed:
			return nil
		}
	}
}
