package identity

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"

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
