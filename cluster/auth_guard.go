package cluster

import (
	"context"
	"fmt"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
)

// This file checks the certificates of records and of open connections against the current identity.

// A trustState identifies the identity's contents and a span of time in which no certificate expires. A check of a
// certificate or of the policy holds for as long as the trustState from before the check is current.
type trustState struct {
	changed <-chan struct{}
	period  uint64
}

func trustStateOf(id *identity.Identity) trustState {
	if id == nil {
		return trustState{}
	}
	return trustState{id.Changed(), friend.Of(id).Period()}
}

type verifiedPeer struct {
	peer  *identity.Peer
	trust trustState
}

// certifiedPeer returns the peer in r's certificate, which it verifies once for each trustState.
func certifiedPeer(id *identity.Identity, r *roster.Record) (*identity.Peer, error) {
	trust := trustStateOf(id)
	if v, ok := r.Verified.Load().(verifiedPeer); ok && v.trust == trust {
		return v.peer, nil
	}
	peer, err := friend.Of(id).Sealer(r.Seal)
	if err == nil {
		r.Verified.Store(verifiedPeer{peer, trust})
	}
	return peer, err
}

// certificates implements roster.Trust. id is nil in a cluster without certificates.
type certificates struct{ id *identity.Identity }

func (c certificates) CertificateError(r *roster.Record) (err error) {
	if r.Signed() {
		_, err = certifiedPeer(c.id, r)
	}
	return err
}

func (c certificates) MayBeHome(r *roster.Record) bool {
	if c.id == nil {
		return false
	}
	p, err := certifiedPeer(c.id, r)
	return err == nil && c.id.MayBeHome(p)
}

func (c certificates) TrustChanged() <-chan struct{} {
	if c.id == nil {
		return nil
	}
	return c.id.Changed()
}

// closer is a control connection or a relayed connection.
type closer interface{ Close() }

// guard closes conn as soon as check fails. The check runs immediately, and again after each revocation, expiry or
// policy change, until release is called. No lock is held.
func (v *verifier) guard(conn closer, check func() error) (release func()) {
	v.guards.Store(conn, check)
	// Check immediately, because the identity may have changed since the caller checked conn.
	if check() != nil {
		conn.Close()
	}
	return func() { v.guards.Delete(conn) }
}

// guardControl applies guard to a control connection until its stream closes.
func (v *verifier) guardControl(conn *control.Conn, stream *mlnet.ControlStream, check func() error) {
	context.AfterFunc(stream.Context, v.guard(conn, check))
}

// checkGuard runs the check that guard registered for conn. It returns net.ErrClosed if there is none.
func (v *verifier) checkGuard(conn closer) error {
	check, guarded := v.guards.Load(conn)
	if !guarded {
		return net.ErrClosed
	}
	return check.(func() error)()
}

func (v *verifier) checkGuards() {
	for conn, check := range v.guards.Range {
		if check.(func() error)() != nil {
			conn.(closer).Close()
		}
	}
}

// checkHome returns the peer of a control connection. It fails unless the peer's certificate is valid and the policy
// allows the peer to be a home.
func (v *verifier) checkHome(stream *mlnet.ControlStream) (*identity.Peer, error) {
	home, err := v.identity.Peer(stream.TLS)
	if err == nil && !v.identity.MayBeHome(home) {
		text := fmt.Sprintf("the policy of %s does not let %s be a home", v.name, home.Name)
		err = &homeconn.RefusedError{Cause: wire.RefusedPermanently, Text: text}
	}
	return home, err
}

// callerOf returns a function that authenticates the peer of stream, or nil in a cluster without certificates.
func (v *verifier) callerOf(stream *mlnet.ControlStream) func() (name string, err error) {
	if v.identity == nil {
		return nil
	}
	return func() (string, error) {
		peer, err := v.identity.Peer(stream.TLS)
		if err != nil {
			return "", err
		}
		return peer.Name, nil
	}
}
