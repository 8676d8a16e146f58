package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// A calling node may be unknown only because this node is out of date, for example after a restore, downtime or the
// loss of its trust file. This node cannot fetch the missing editions if the calling node is a leaf, which cannot be
// dialed. A rejection therefore asks for them. The CA's signature makes them valid regardless of the sender; see
// offer.go.

// Admit decides whether the peer on an incoming greeting may proceed to [Manager.Serve]. It sends an unknown peer the
// reason for the rejection, and accepts a newer charter from that peer. Admit is part of the handshake, so the
// transport's limits on the duration and number of handshakes apply.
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
		_, _ = io.CopyN(io.Discard, conn, smallMessage) // the caller disconnects once it has read the reason
	case k.receiveOffer(conn):
		return nil
	}
	return rejection
}

func (k *Manager) recognize(caller *x509.Certificate) (charter.Role, error) {
	k.register(caller)
	role, _, err := k.store.Recognize(k.store.State(), caller)
	return role, err
}

// register records that cert's invitation has been used, if the register does not show it yet. After a restore from a
// backup, a second machine could otherwise take the name unnoticed.
func (k *Manager) register(cert *x509.Certificate) {
	if nodeCert, err := charter.NodeCertOf(cert); err == nil && k.store.State().IsUnregistered(nodeCert) {
		k.mergeOffer(charter.Bundle{NodeCerts: [][]byte{nodeCert.Bytes()}})
	}
}

func (k *Manager) refuse(caller *x509.Certificate, h hello, why error) answer {
	a := answer{Refusal: k.explain(caller, why)}
	if len(h.Knows.Charter) == 0 || isRevocation(why) { // no later edition can undo a revocation
		return a
	}
	a.Knows = &knowledge{Charter: k.store.State().SummaryForUnknown(h.Knows.Charter), Lists: h.Knows.Lists}
	a.Update.Bundle = k.store.Introduction()
	return a
}

// isRevocation reports whether err means that the CA has revoked the caller. It avoids errors.Is, because the errors
// for a contested or superseded name also match identity.ErrRevoked.
func isRevocation(err error) bool {
	if peer, ok := errors.AsType[*identity.PeerError](err); ok {
		return peer.Err == identity.ErrRevoked
	}
	return false
}

func (k *Manager) explain(caller *x509.Certificate, why error) *Refusal {
	refusal := refusalOf(why)
	if nodeCert, err := charter.NodeCertOf(caller); err == nil && isRevocation(why) {
		refusal.OnlyName = k.store.State().RevokesOnlyName(nodeCert)
	}
	return refusal
}
