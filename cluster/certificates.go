package cluster

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

// A node's signed record normally includes its certificate. Certificates of many PKIs are too large for the 512
// bytes of metadata. Such a node signs with short seals, which name the certificate by its fingerprint.
// Peers get the certificate in three ways:
//
//   - from every TLS handshake with the node;
//   - from a packet that the node sends to each new member, and to all members after a renewal;
//   - from the peer of a state exchange that named an unknown certificate. This completes a join, and
//     makes up for a lost packet when the member lists are repaired (digest.go).
//
// The address in a record that cannot be verified yet is never dialled.

// largeSeal is the size of a full seal, in bytes, above which a node may switch to short seals.
// Versions without short seals reject such a node, so tags alone never cause the switch.
const largeSeal = 320

// noteMissing records when a record named an unknown certificate.
func (v *verifier) noteMissing(f identity.Fingerprint) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.missing == nil || len(v.missing) >= mlnet.MaxFingerprints {
		// Peers can name any number of certificates. One that is still needed will be named again.
		v.missing = make(map[identity.Fingerprint]time.Time)
	}
	v.missing[f] = time.Now()
}

func isUnknownCertificate(err error) bool {
	return errors.As(err, new(*identity.UnknownCertificateError))
}

// newSeal signs a message with the form of seal that this node's record has.
func (p *publisher) newSeal(purpose string, message ...[]byte) ([]byte, error) {
	if p.shortSeals.Load() {
		return p.node.identity.ShortSeal(purpose, message...)
	}
	return p.node.identity.Seal(purpose, message...)
}

// certificatePacket carries this node's certificate, compressed in a full seal.
type certificatePacket struct{ certificate, msg []byte }

// spreadCertificate sends the certificate to all members, if the node uses short seals and has not sent it yet.
func (p *publisher) spreadCertificate() {
	n := p.node
	certificate := n.certificate()
	sent := p.certificatePacket.Load()
	if !p.shortSeals.Load() || sent != nil && bytes.Equal(sent.certificate, certificate) {
		return
	}
	seal, err := n.identity.Seal("certificate")
	if err != nil {
		n.quiet.Warn("cannot send the certificate", "err", err)
		return
	}
	p.certificatePacket.Store(&certificatePacket{certificate, wire.UserMsg(wire.MsgCertificate, seal)})
	for _, r := range n.livePeers() {
		p.sendCertificate(r)
	}
}

// sendCertificate sends the certificate to r, if the node uses short seals.
func (p *publisher) sendCertificate(r *roster.Record) {
	if packet := p.certificatePacket.Load(); packet != nil && !r.Leaf { // a home sends it with the record
		_ = p.node.sendPacket(r, packet.msg)
	}
}

// handleCertificate handles a wire.MsgCertificate.
func (v *verifier) handleCertificate(seal []byte) {
	n := v.node
	if n.identity == nil {
		n.count(&n.stats.Rejected.Unsigned)
	} else if _, err := n.identity.Sealer(seal); err != nil { // which remembers a valid one
		n.count(&n.stats.Rejected.Proof)
		n.quiet.Warn("rejected a certificate", "err", err)
	}
}

// fetchCertificates requests the certificates that records have named since began from the node at addr. It reports
// whether any of them is known afterwards.
func (v *verifier) fetchCertificates(ctx context.Context, addr netip.AddrPort, began time.Time) bool {
	n := v.node
	v.mu.Lock()
	var wanted []identity.Fingerprint
	for f, named := range v.missing {
		if !named.Before(began) {
			wanted = append(wanted, f)
		}
	}
	v.mu.Unlock()
	known := func(f identity.Fingerprint) bool { return n.identity.Remembered(f) != nil }
	// A handshake or a packet may have brought some of them meanwhile.
	if unknown := slices.DeleteFunc(slices.Clone(wanted), known); len(unknown) > 0 {
		if err := n.transport.FetchCertificates(ctx, addr, unknown); err != nil && ctx.Err() == nil {
			n.quiet.Warn("cannot fetch the certificates of members", "addr", addr.String(), "err", err)
		}
	}
	return slices.ContainsFunc(wanted, known)
}
