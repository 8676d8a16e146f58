package cluster

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/middlebox"
)

// RejectionCause is the reason why a peer failed authentication.
type RejectionCause string

// The causes of a [Rejection]. A node of version 0.5 or older is rejected with the cause "too_old", and no Addr.
const (
	CauseOtherKey       RejectionCause = "other_key"       // the peer has a gossip key that this node lacks
	CauseNoKey          RejectionCause = "no_key"          // the peer does not encrypt, or is not a Parley node
	CauseCertificate    RejectionCause = "certificate"     // this node rejects the peer's certificate
	CauseOwnCertificate RejectionCause = "own_certificate" // the peer rejects this node's certificate
)

// Rejection describes a peer that failed authentication. Addr and Name are claimed by the peer and are not
// verified.
type Rejection struct {
	Addr  string         // the gossip address, or only the host if the port is unknown
	Name  string         // name in the peer's certificate, if it presented one
	Cause RejectionCause // the kind of failure
	// Reason gives details for CauseCertificate, such as "it is revoked". For CauseNoKey, it is set only if the peer
	// used the PROXY protocol.
	Reason      string
	First, Last time.Time // times of the first and last failure
	Ended       bool      // the peer has since presented a valid certificate, or this node's identity has changed
}

// maxRejections limits the rejected peers that a node remembers for its status report. The oldest is evicted.
const maxRejections = 32

type listedRejection struct {
	Rejection
	identityChanged <-chan struct{} // closed when this node's identity changes; nil without an identity
}

func (v *verifier) noteRejection(peer net.Addr, err error) {
	handshake, inHandshake := err.(*mlnet.HandshakeError)
	if inHandshake {
		err = handshake.Err
	}
	s := &v.stats.Strangers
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
		what, counter = "packet", &v.stats.PacketsRefused
	case err == mlnet.ErrHandshakes:
		what, counter = "surplus stream", &s.SurplusStreams
	case err == mlnet.ErrSilentPeer, mlnet.IsPeerClosed(err):
		what, counter = "mute stream", &s.MuteStreams
	case !inHandshake:
		what, counter = "stream", &v.stats.StreamsRefused
	case err == mlnet.ErrPlainStream:
		what, counter, r.Cause = "plain stream", &s.PlainStreams, CauseNoKey
	case err == mlnet.ErrTLSStream:
		what, counter, r.Cause = "plain stream", &s.PlainStreams, CauseOtherKey
	case err == middlebox.ErrProxyProtocol:
		what = "stream with the PROXY protocol"
		r.Cause = CauseNoKey
		r.Reason = err.Error()
	case certified:
		what = "peer's certificate"
		r.Cause = CauseCertificate
		r.Name = rejected.Name
		r.Reason = rejected.Err.Error()
		if errors.Is(err, identity.ErrRevoked) {
			counter = &s.RevokedStreams
		}
	case errors.Is(err, mlnet.ErrOtherKind):
		r.Cause = CauseCertificate
		r.Reason = mlnet.ErrOtherKind.Error()
	case err == mlnet.ErrOwnCertificate:
		r.Cause = CauseOwnCertificate
	case errors.Is(err, mlnet.ErrForeignKey):
		r.Cause = CauseOtherKey
	}
	v.count(counter)
	if err == mlnet.ErrForeignPacket {
		v.settings.keys.notifyWatchers()
	}
	if err == mlnet.ErrNoMember || err == mlnet.ErrNoCookie || mlnet.IsPeerClosed(err) { // typical of port scanners and health checks
		v.quiet.Debug("dropped a "+what+" at the gossip port", "peer", peer.String(), "err", err)
		return
	}
	if r.Cause != "" {
		r.Addr = sourceOf(peer)
		v.listRejection(r)
	}
	if r.Cause == CauseOwnCertificate { // the peer rejected this node, not the reverse
		v.quiet.Warn("connection from a peer failed at the gossip port", "from", peer.String(), "err", err)
		return
	}
	v.quiet.Warn("rejected a "+what+" at the gossip port", "from", peer.String(), "err", err)
}

func (v *verifier) listRejection(r Rejection) {
	r.Last = time.Now()
	r.First = r.Last
	changed := v.roster.TrustChanged()
	v.mu.Lock()
	defer v.mu.Unlock()
	same := func(o listedRejection) bool { return o.Addr == r.Addr && o.Name == r.Name && o.Cause == r.Cause }
	if i := slices.IndexFunc(v.rejections, same); i >= 0 {
		r.First = v.rejections[i].First
		v.rejections = slices.Delete(v.rejections, i, i+1)
	} else if len(v.rejections) == maxRejections {
		v.rejections = slices.Delete(v.rejections, 0, 1)
	}
	v.rejections = append(v.rejections, listedRejection{r, changed})
}

func sourceOf(peer net.Addr) string {
	if tcp, ok := peer.(*net.TCPAddr); ok {
		return tcp.IP.String() // a stream's source port is ephemeral
	}
	return peer.String()
}

// noteDistrust records a rejection if a dialed peer's certificate is expired or not yet valid. The cause may be this
// node's clock, and the peer does not learn who rejected it or why, so this node must report the problem.
func (v *verifier) noteDistrust(peer net.Addr, err *identity.PeerError) {
	if errors.Is(err, identity.ErrExpired) || errors.Is(err, identity.ErrNotYetValid) {
		v.listRejection(Rejection{Addr: sourceOf(peer), Name: err.Name, Cause: CauseCertificate, Reason: err.Err.Error()})
	}
}

// refusalRepeats is how long a Refusal stays valid. A peer that still rejects this node repeats its refusal within this
// time.
const refusalRepeats = time.Minute

// noteProven is called after a successful handshake, and marks the peer's earlier rejections as ended.
func (v *verifier) noteProven(peer net.Addr, cert *x509.Certificate) {
	_, proven, err := identity.PeerOf(cert)
	if err != nil {
		return
	}
	if r := v.lastRefusal.Load(); r != nil && time.Since(r.Time) > refusalRepeats && v.roster.IsLeaf() {
		// A successful outgoing connection normally clears lastRefusal. A leaf that rejects its home's certificate
		// never completes such a connection, so clear the stale refusal here too.
		v.lastRefusal.CompareAndSwap(r, nil)
	}
	source := sourceOf(peer)
	v.mu.Lock()
	defer v.mu.Unlock()
	for i, r := range v.rejections {
		if r.Name == proven.Name && r.Addr == source {
			v.rejections[i].Ended = true
		}
	}
}

// whyInvalid returns why r's certificate is no longer valid, or nil. It rechecks a failed leaf, because the record
// does not reflect an expiry or revocation that happened while the leaf was down.
func (v *verifier) whyInvalid(r *roster.Record) error {
	if r.CertificateErr == nil && r.Leaf && r.Status == roster.Failed {
		return v.roster.CertificateError(r)
	}
	return r.CertificateErr
}

func (v *verifier) latestRejections() (all []Rejection) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range v.rejections {
		r.Ended = r.Ended || await.IsClosed(r.identityChanged)
		all = append(all, r.Rejection)
	}
	return all
}

// Refusal reports that a peer rejects this node's certificate. Such peers stop responding, so this node lists
// them as failed.
type Refusal struct {
	Node   string    // name or address of the latest such peer; empty if there is none
	Time   time.Time // time of the refusal
	Reason string    // such as `rejects this node's certificate with "it is revoked"`
	Remedy string    // suggested fix, such as issuing a new certificate
}

type certificateRefusal struct {
	Refusal
	certificate []byte
	session     *tls.ConnectionState
}

// noteRefusal records that the peer at addr has rejected certificate. session, which may be nil, proves who the peer is.
func (v *verifier) noteRefusal(addr netip.AddrPort, session *tls.ConnectionState, certificate []byte, err *CertificateError) {
	r := &certificateRefusal{Refusal{Node: addr.String(), Time: time.Now(), Reason: err.Reason, Remedy: err.Remedy}, certificate, session}
	members := v.roster.Gossipers()
	refusals := make(map[netip.AddrPort]*certificateRefusal)
	v.mu.Lock()
	for _, other := range members {
		refusals[other.Addr] = v.refusals[other.Addr]
		if other.Addr == addr {
			r.Node = other.Name
		}
	}
	refusals[addr] = r
	v.refusals = refusals
	v.mu.Unlock()
	v.lastRefusal.Store(r)
	if v.witnessIn(session) != "" {
		v.witnessRefusal.Store(r)
	}
	v.roster.Wake()
}

func (v *verifier) noteAccepted() {
	if v.lastRefusal.Swap(nil) != nil {
		v.roster.Wake()
	}
}

func (v *verifier) refusal() Refusal {
	r := v.lastRefusal.Load()
	if r == nil || !bytes.Equal(r.certificate, v.certificate()) {
		return Refusal{}
	}
	return r.Refusal
}

// witnessIn returns the name of the peer of session if that peer is a witness, and otherwise "". A witness is a node with
// a valid certificate whose refusal counts on its own: an issuer or, in a cluster that has no charter, any member.
func (v *verifier) witnessIn(session *tls.ConnectionState) string {
	if session == nil {
		return ""
	}
	id := v.identity
	peer, err := id.Peer(session)
	state := friend.Of(id).Charter.State()
	if err != nil || state.Exists() && !state.Issues(charter.KeyOf(session.PeerCertificates[0].PublicKey)) {
		return ""
	}
	return peer.Name
}

// WitnessRefusal returns the latest Refusal by a witness that this node has not listed as alive since. The result
// remains set when other peers accept this node. It is withdrawn if the witness is dismissed or revoked.
func (a nodeAPI) WitnessRefusal() Refusal {
	v := a.verifier
	r := v.witnessRefusal.Load()
	if r == nil || !bytes.Equal(r.certificate, a.certificate()) {
		return Refusal{}
	}
	refusal := r.Refusal
	if refusal.Node = v.witnessIn(r.session); refusal.Node == "" {
		return Refusal{}
	}
	if witness := a.roster.Current(refusal.Node); witness.Alive() {
		if witness.Since.After(r.Time) {
			v.witnessRefusal.CompareAndSwap(r, nil) // a later failure of the witness must not revive its refusal
		}
		return Refusal{}
	}
	return refusal
}

// MajorityRefusal returns a Refusal if most members reject this node for the same reason. The rejecting members must
// number at least two, and at least as many as the live members, counting this node. Unlike Stats.Refusal, the result
// remains set when another peer accepts this node.
func (a nodeAPI) MajorityRefusal() Refusal {
	n := a.Node
	n.verifier.mu.Lock()
	refusals := n.verifier.refusals // safe to read after unlocking, because noteRefusal never modifies a stored map
	n.verifier.mu.Unlock()
	if refusals == nil || n.roster.IsLeaf() {
		return Refusal{}
	}
	alive := 0
	var most Refusal
	votes := make(map[string]int)
	for _, m := range n.roster.Gossipers() {
		switch r := refusals[m.Addr]; {
		case m.Alive():
			alive++
		case r != nil && r.Node == m.Name && r.Time.After(m.Since) && bytes.Equal(r.certificate, n.certificate()):
			// The member has not been alive since its refusal, so the refusal still applies.
			votes[r.Reason]++
			if votes[r.Reason] > votes[most.Reason] {
				most = r.Refusal
			}
		}
	}
	if votes[most.Reason] < max(alive, 2) { // a single member's refusal is not trusted
		return Refusal{}
	}
	return most
}
