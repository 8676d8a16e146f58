package cluster

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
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

// missingCertificates notes when unknown fingerprints were last seen in records.
type missingCertificates struct {
	mu   sync.Mutex
	seen map[identity.Fingerprint]time.Time
}

func (m *missingCertificates) add(f identity.Fingerprint) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.seen == nil || len(m.seen) >= mlnet.MaxFingerprints {
		m.seen = make(map[identity.Fingerprint]time.Time)
	}
	m.seen[f] = time.Now()
}

func (m *missingCertificates) since(t time.Time) (missing []identity.Fingerprint) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for f, seen := range m.seen {
		if !seen.Before(t) {
			missing = append(missing, f)
		}
	}
	return missing
}

func isUnknownCertificate(err error) bool {
	return errors.As(err, new(*identity.UnknownCertificateError))
}

// newSeal signs a message with the form of seal that this node's record has.
func (n *Node) newSeal(purpose string, message ...[]byte) ([]byte, error) {
	if n.shortSeals.Load() {
		return n.identity.ShortSeal(purpose, message...)
	}
	return n.identity.Seal(purpose, message...)
}

// certificatePacket carries this node's certificate, compressed in a full seal.
type certificatePacket struct{ certificate, frame []byte }

// spreadCertificate sends the certificate to all members, if the node uses short seals and has not sent it yet.
func (n *Node) spreadCertificate() {
	certificate, sent := n.certificate(), n.certificatePacket.Load()
	if !n.shortSeals.Load() || sent != nil && bytes.Equal(sent.certificate, certificate) {
		return
	}
	seal, err := n.identity.Seal("certificate")
	if err != nil {
		n.warn("cannot send the certificate", "err", err)
		return
	}
	n.certificatePacket.Store(&certificatePacket{certificate, wire.Frame(wire.FrameCertificate, seal)})
	for _, r := range n.livePeers() {
		n.sendCertificate(r)
	}
}

// sendCertificate sends the certificate to r, if the node uses short seals.
func (n *Node) sendCertificate(r *roster.Record) {
	if p := n.certificatePacket.Load(); p != nil {
		_ = n.sendPacket(r, p.frame)
	}
}

// handleCertificate handles a wire.FrameCertificate.
func (n *Node) handleCertificate(seal []byte) {
	if n.identity == nil {
		n.count(&n.stats.Rejected.Unsigned)
	} else if _, err := n.identity.Sealer(seal); err != nil { // which remembers a valid one
		n.count(&n.stats.Rejected.Proof)
		n.warn("rejected a certificate", "err", err)
	}
}

// fetchCertificates requests certificates from the node at addr and reports whether any of them is known afterwards.
func (n *Node) fetchCertificates(ctx context.Context, addr netip.AddrPort, wanted []identity.Fingerprint) bool {
	known := func(f identity.Fingerprint) bool { return n.identity.Remembered(f) != nil }
	if unknown := slices.DeleteFunc(slices.Clone(wanted), known); len(unknown) > 0 {
		if err := n.transport.FetchCertificates(ctx, addr, unknown); err != nil && ctx.Err() == nil {
			n.warn("cannot fetch the certificates of members", "addr", addr.String(), "err", err)
		}
	}
	return slices.ContainsFunc(wanted, known)
}
