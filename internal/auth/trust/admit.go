package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// A caller may be unknown only because this node is out of date: it was restored from a backup, was switched off, or
// has lost its trust file. The caller may be a leaf, which this node cannot dial. So a refusal lets the caller send
// the editions that this node lacks. The CA's signature makes them valid, whoever sends them; see offer.go.

// Admit decides whether the caller of a greeting may go on to [Manager.Serve]. It tells a stranger why it is rejected,
// and takes a newer charter from it. Admit is part of the handshake, whose limits the transport enforces.
func (k *Manager) Admit(conn *tls.Conn) error {
	caller := conn.ConnectionState().PeerCertificates[0]
	_, rejection := k.recognize(caller)
	if rejection == nil {
		return nil
	}
	c := channel{conn: conn}
	var h hello
	if c.receive(&h, smallMessage) != nil {
		return rejection
	}
	switch a := k.refuse(caller, h, rejection); {
	case c.send(a) != nil:
	case !a.asksForOffer():
		_, _ = io.CopyN(io.Discard, conn, smallMessage) // the caller hangs up once it has read the reason
	case k.receiveOffer(conn):
		return nil
	}
	return rejection
}

// recognize registers the pass of a caller, and returns the caller's role or why it is a stranger.
func (k *Manager) recognize(caller *x509.Certificate) (charter.Role, error) {
	k.register(caller)
	role, _, err := k.store.Recognize(k.store.State(), caller)
	return role, err
}

// register records the use of an invitation that a peer's certificate proves. After a restore the register may lack that
// use, and would otherwise let a second machine take the name unnoticed.
func (k *Manager) register(cert *x509.Certificate) {
	if issued2, err := charter.NodeCertOf(cert); err == nil && k.store.State().IsUnregistered(issued2) {
		k.mergeOffer(charter.Bundle{NodeCerts: [][]byte{issued2.Bytes()}})
	}
}

// refuse returns the answer to a caller that is no member. If that caller has a charter, the answer asks for it.
func (k *Manager) refuse(caller *x509.Certificate, h hello, why error) answer {
	a := answer{Refusal: k.explain(caller, why)}
	if len(h.Knows.Charter) == 0 || isRevocation(why) { // no later edition lifts a revocation
		return a
	}
	a.Knows = &knowledge{Charter: k.store.State().SummaryForUnknown(h.Knows.Charter), Lists: h.Knows.Lists}
	a.Update.Bundle = k.store.Introduction()
	return a
}

// isRevocation reports whether the CA has revoked a caller. The errors of a lost name match identity.ErrRevoked too.
func isRevocation(err error) bool {
	if peer, ok := errors.AsType[*identity.PeerError](err); ok {
		return peer.Err == identity.ErrRevoked
	}
	return false
}

// explain is refusalOf, except that it does not blame a pattern's invitation for the revocation of one name.
func (k *Manager) explain(caller *x509.Certificate, why error) *Refusal {
	refusal := refusalOf(why)
	if issued2, err := charter.NodeCertOf(caller); err == nil && isRevocation(why) {
		refusal.OnlyName = k.store.State().RevokesOnlyName(issued2)
	}
	return refusal
}
