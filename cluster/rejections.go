package cluster

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/identity"
)

// RejectionCause says why a peer failed authentication.
type RejectionCause string

// The causes of a [Rejection].
const (
	CauseOtherKey       RejectionCause = "other_key"       // the peer has a gossip key that this node lacks
	CauseNoKey          RejectionCause = "no_key"          // the peer does not encrypt, or is no node
	CauseCertificate    RejectionCause = "certificate"     // this node rejects the peer's certificate
	CauseOwnCertificate RejectionCause = "own_certificate" // the peer rejects this node's certificate
)

// Rejection describes a peer that failed authentication. Addr and Name are the peer's claims.
type Rejection struct {
	Addr        string         // the gossip address, or only the host if the port is unknown
	Name        string         // from the peer's certificate, if it showed one
	Cause       RejectionCause // the kind of failure
	Reason      string         // with CauseCertificate: such as "it is revoked"
	First, Last time.Time      // of the failures
}

const maxRejections = 32

// noteRejection counts, lists and logs a packet or stream that the transport has dropped.
func (v *verifier) noteRejection(peer net.Addr, err error) {
	n := v.node
	handshake, inHandshake := err.(*mlnet.HandshakeError)
	if inHandshake {
		err = handshake.Err
	}
	s := &n.stats.Strangers
	what, counter, r := "foreign stream", &s.ForeignStreams, Rejection{}
	rejected, certified := errors.AsType[*identity.PeerError](err)
	switch {
	case err == mlnet.ErrPlainPacket:
		what, counter, r.Cause = "plain packet", &s.PlainPackets, CauseNoKey
	case err == mlnet.ErrSealedPacket:
		what, counter, r.Cause = "sealed packet", &s.SealedPackets, CauseOtherKey
	case err == mlnet.ErrForeignPacket:
		what, counter, r.Cause = "foreign packet", &s.ForeignPackets, CauseOtherKey
	case peer.Network() == "udp":
		what, counter = "packet", &n.stats.PacketsRefused
	case err == mlnet.ErrHandshakes:
		what, counter = "surplus stream", &s.SurplusStreams
	case err == mlnet.ErrMute, mlnet.HungUp(err):
		what, counter = "mute stream", &s.MuteStreams
	case !inHandshake:
		what, counter = "stream", &n.stats.StreamsRefused
	case err == mlnet.ErrPlainStream:
		what, counter, r.Cause = "plain stream", &s.PlainStreams, CauseNoKey
	case err == mlnet.ErrTLSStream:
		what, counter, r.Cause = "plain stream", &s.PlainStreams, CauseOtherKey
	case certified:
		r.Cause = CauseCertificate
		r.Name = rejected.Name
		r.Reason = rejected.Err.Error()
	case errors.Is(err, mlnet.ErrOtherKind):
		r.Cause = CauseCertificate
		r.Reason = mlnet.ErrOtherKind.Error()
	case err == mlnet.ErrOwnCertificate:
		r.Cause = CauseOwnCertificate
	case errors.Is(err, mlnet.ErrForeignKey):
		r.Cause = CauseOtherKey
	}
	n.count(counter)
	if err == mlnet.ErrNoMember || mlnet.HungUp(err) { // as a port scanner or a health check does
		n.quiet.Debug("dropped a "+what+" at the gossip port", "peer", peer.String(), "err", err)
		return
	}
	if r.Cause != "" {
		v.listRejection(peer, r)
	}
	n.quiet.Warn("rejected a "+what+" at the gossip port", "from", peer.String(), "err", err)
}

// listRejection adds a failure of authentication to Rejections.
func (v *verifier) listRejection(from net.Addr, r Rejection) {
	r.Addr = from.String()
	r.Last = time.Now()
	if tcp, ok := from.(*net.TCPAddr); ok {
		r.Addr = tcp.IP.String() // the source port of a stream says nothing
	}
	r.First = r.Last
	v.mu.Lock()
	defer v.mu.Unlock()
	same := func(o Rejection) bool { return o.Addr == r.Addr && o.Name == r.Name && o.Cause == r.Cause }
	if i := slices.IndexFunc(v.rejections, same); i >= 0 {
		r.First = v.rejections[i].First
		v.rejections = slices.Delete(v.rejections, i, i+1)
	} else if len(v.rejections) == maxRejections {
		v.rejections = slices.Delete(v.rejections, 0, 1)
	}
	v.rejections = append(v.rejections, r)
}

// Rejections returns the members whose certificates are no longer valid, and then the latest 32 peers
// that failed authentication at the gossip port.
func (n *Node) Rejections() (all []Rejection) {
	for _, r := range n.records() {
		if r.CertificateErr != nil {
			all = append(all, Rejection{
				Addr:   r.Addr.String(),
				Name:   r.Name,
				Cause:  CauseCertificate,
				Reason: mlnet.ReasonOf(r.CertificateErr),
				First:  r.Since,
				Last:   time.Now(),
			})
		}
	}
	return append(all, n.verifier.latestRejections()...)
}

// latestRejections returns a copy of what listRejection has listed.
func (v *verifier) latestRejections() []Rejection {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.rejections)
}

// Refusal reports that a peer rejects this node's certificate. Such peers stop answering, so this node lists
// them as failed.
type Refusal struct {
	Node   string    // name or address of the latest such peer; empty if there is none
	Time   time.Time // when
	Reason string    // such as `refuses this node's certificate and says "it is revoked"`
	Remedy string    // such as `"parley ca issue NAME" makes a new one`
}

// certificateRefusal is a Refusal with the certificate that it concerns.
type certificateRefusal struct {
	Refusal
	certificate []byte
}

// noteRefusal records that the peer at addr rejects this node's certificate.
func (v *verifier) noteRefusal(addr netip.AddrPort, certificate []byte, err *CertificateError) {
	r := &certificateRefusal{Refusal{Node: addr.String(), Time: time.Now(), Reason: err.Reason, Remedy: err.Remedy}, certificate}
	for _, other := range v.node.records() {
		if other.Addr == addr {
			r.Node = other.Name
		}
	}
	v.lastRefusal.Store(r)
}

// noteAccepted records that a peer has accepted this node's certificate.
func (v *verifier) noteAccepted() { v.lastRefusal.Store(nil) }

// refusal returns the latest Refusal, unless the certificate has since been accepted or renewed.
func (v *verifier) refusal() Refusal {
	r := v.lastRefusal.Load()
	if r == nil || !bytes.Equal(r.certificate, v.node.certificate()) {
		return Refusal{}
	}
	return r.Refusal
}
