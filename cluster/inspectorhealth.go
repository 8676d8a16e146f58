package cluster

import (
	"crypto/x509"
	"errors"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
)

// Forgotten implements underlay.Inspector.
func (d *dialer) Forgotten(name string) bool { return d.node.isForgotten(name) }

// ManualCertificate implements underlay.Inspector.
func (d *dialer) ManualCertificate(name string) (cert *x509.Certificate, expired bool) {
	n := d.node
	n.mu.RLock()
	r := n.findLocked(name)
	n.mu.RUnlock()
	if r == nil || !r.Signed() {
		return nil, false
	}
	holder := friend.Of(n.identity).Charter
	if err := n.verifier.certificateError(r); err != nil {
		// An expired certificate is not available, so only a cluster without a charter knows that it is a manual one.
		return nil, errors.Is(err, identity.ErrExpired) && !holder.State().Exists()
	}
	cert = holder.SealedBy(r.Seal)
	if cert == nil || charter.IsNodeCert(cert) || holder.State().Adopted(name, cert) != nil {
		return nil, false
	}
	return cert, false
}
