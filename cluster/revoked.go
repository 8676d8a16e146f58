package cluster

import (
	"errors"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
)

// Handshakes keep a node with an invalid certificate out of all streams. This file keeps it out of the packets, which
// have no handshake, and takes a revoked one off the member list.

// revokedRetention is how long a revoked member is listed as failed.
const revokedRetention = 30 * time.Second

// audience tells the transport what the instance key may read at addr. The sender of a probe chooses both.
func (v *verifier) audience(key string, addr netip.AddrPort) mlnet.Audience {
	if v.node.identity == nil {
		return mlnet.Trusted
	}
	switch r := v.node.record(key); {
	case r == nil:
		return mlnet.Unknown
	case r.CertificateErr != nil, v.certificateError(r) != nil: // the first is quicker, but set only for those that were alive
		return mlnet.Rejected
	case r.Leaf, v.node.dialer.PacketAddr(r) != addr: // the address of a leaf may be that of another node
		return mlnet.Unknown
	}
	return mlnet.Trusted
}

// unlistRevoked forgets the revoked members in time. It also marks those that had failed before their revocation.
func (v *verifier) unlistRevoked() {
	n := v.node
	if n.identity == nil {
		return
	}
	for _, r := range n.collect(n.table.Listed) {
		due := time.Since(r.Since) >= revokedRetention
		if r.Status != roster.Failed || isRevoked(r) && !due {
			continue
		}
		err := v.certificateError(r)
		if !errors.Is(err, identity.ErrRevoked) {
			continue
		}
		revoked := new(*r)
		if !isRevoked(r) {
			revoked = v.withInvalidCertificate(r, err)
		}
		revoked.Since, revoked.Forgotten = r.Since, due
		n.mu.Lock()
		// The record may have changed while its certificate was checked. The next round sees the new one.
		if n.table.Get(r.Key) == r {
			n.storeLocked(revoked)
		}
		n.mu.Unlock()
	}
}

func isRevoked(r *roster.Record) bool { return errors.Is(r.CertificateErr, identity.ErrRevoked) }
