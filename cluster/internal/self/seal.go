package self

import (
	"bytes"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/friend"
)

// A node's signed record normally includes its certificate, but many PKIs issue certificates that do not fit in the
// 512 bytes of metadata. A node with such a certificate signs with short seals, which contain only its fingerprint.
// Peers obtain the certificate in three ways:
//
//   - from every TLS handshake with the node;
//   - from a packet that the node sends to each new member, and to all members after a renewal;
//   - by requesting it from the peer whose state exchange referred to it. This completes a join, and recovers from a
//     lost packet during anti-entropy.
//
// A node never dials the address in a record that it cannot verify yet.

// largeSeal is the size of a full seal, in bytes, above which a node may switch to short seals. A node with a
// smaller seal never switches, even if its tags then do not fit in the metadata.
const largeSeal = 320

// Seal signs a message for the given purpose.
func (p *Publisher) Seal(purpose string, message ...[]byte) ([]byte, error) {
	if p.shortSeals.Load() {
		return friend.Of(p.Identity).ShortSeal(purpose, message...)
	}
	return p.Identity.Seal(purpose, message...)
}

func (p *Publisher) SealHomeList(list wire.HomeList) ([]byte, error) {
	return p.Seal(wire.PurposeHomeList, []byte(p.Key), list.Signed())
}

type certificatePacket struct{ certificate, msg []byte }

// SpreadCertificate sends a new certificate to all members, if this node signs with short seals.
func (p *Publisher) SpreadCertificate() {
	certificate := p.certificate()
	sent := p.certificatePacket.Load()
	if !p.shortSeals.Load() || sent != nil && bytes.Equal(sent.certificate, certificate) {
		return
	}
	seal, err := p.Identity.Seal("certificate")
	if err != nil {
		p.Quiet.Warn("cannot send the certificate", "err", err)
		return
	}
	p.certificatePacket.Store(&certificatePacket{certificate, wire.UserMsg(wire.MsgCertificate, seal)})
	for _, r := range p.Roster.LivePeers() {
		p.SendCertificate(r)
	}
}

// SendCertificate sends r the certificate that SpreadCertificate last sent, if any.
func (p *Publisher) SendCertificate(r *roster.Record) {
	// Skip leaves, which get the certificate from their homes along with the record.
	if packet := p.certificatePacket.Load(); packet != nil && !r.Leaf {
		_ = p.SendPacket(r, packet.msg)
	}
}

func (p *Publisher) certificate() []byte {
	if p.Identity == nil {
		return nil
	}
	return p.Identity.Certificate().Raw
}
