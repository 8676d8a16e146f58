package identity

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Peer is the identity of a node, as stated in its certificate.
type Peer struct {
	Name   string            // the node's name
	Serial string            // the certificate's serial number, in hexadecimal
	Tags   map[string]string // certified tags; nil if there are none
}

// String encodes p as one line without control characters, such as "node1 4f2a role=db". Package sp uses it as
// the peer name of a connection.
func (p *Peer) String() string {
	if len(p.Tags) == 0 {
		return p.Name + " " + p.Serial
	}
	var b strings.Builder
	b.WriteString(p.Name + " " + p.Serial)
	for _, key := range slices.Sorted(maps.Keys(p.Tags)) {
		b.WriteString(" " + key + "=" + p.Tags[key])
	}
	return b.String()
}

// PeerOf returns the cluster and node identified by a certificate. It does not verify the certificate.
func PeerOf(cert *x509.Certificate) (cluster string, p *Peer, err error) {
	cluster, name, tags, err := charter.Describe(cert)
	if err != nil {
		return "", nil, err
	}
	return cluster, &Peer{Name: name, Serial: cert.SerialNumber.Text(16), Tags: tags}, nil
}

// Known returns the peer of an established connection, given the text that [Peer.String] returned for it. It
// fails if the peer has since been revoked. Known is fast enough to call for every message. It does not check
// whether the certificate has expired, so the connection's owner must do that.
//
// Errors: *PeerError.
func (x *identityAPI) Known(text string) (*Peer, error) {
	s := x.id.current.Load()
	p, ok := s.peers.Get(text, cacheSize)
	if !ok {
		var err error
		if p, err = parsePeer(text); err != nil {
			return nil, &PeerError{Err: err}
		}
		s.peers.Put(text, p, cacheSize)
	}
	if s.isRevoked(s.charter.State(), p) {
		return nil, &PeerError{Name: p.Name, Err: ErrRevoked}
	}
	return p, nil
}

// parsePeer parses the format that [Peer.String] returns.
func parsePeer(s string) (*Peer, error) {
	fields := strings.Split(s, " ")
	if len(fields) < 2 || codec.ValidName(fields[0]) != nil {
		return nil, fmt.Errorf("%.80q does not describe a certified peer", s)
	}
	p := &Peer{Name: fields[0], Serial: fields[1]}
	for _, tag := range fields[2:] {
		key, value, _ := strings.Cut(tag, "=")
		if p.Tags == nil {
			p.Tags = make(map[string]string)
		}
		p.Tags[key] = value
	}
	return p, nil
}
