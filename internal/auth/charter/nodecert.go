package charter

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// NodeCert is a node's certificate, signed by an issuer. It has two equivalent encodings: X.509 for TLS
// (nodecert_x509.go), and about 190 bytes for gossip and the register. It is immutable.
type NodeCert struct {
	Cluster string
	Name    string
	Tags    []string
	Key     Key
	Grant   ID

	until     uint32 // expiry in Unix seconds; there is no start time, so a slow clock does no harm
	admission []byte // signature by the invitation's key; empty if the charter listed the node's key from the start
	issuer    ID     // ID of the issuer's key
	byECDSA   bool   // the issuer's key is ECDSA rather than Ed25519
	signature []byte
}

const (
	maxNodeCert  = 3 << 10 // size limit of the compact encoding, in bytes
	p256Size     = 65
	maxSignature = 72
)

var errMalformed = errors.New("its certificate is malformed")

func (p *NodeCert) Until() time.Time { return time.Unix(int64(p.until), 0).UTC() }

func (p *NodeCert) admissionDigest() []byte {
	digest := digestOf("admission", []byte(p.Cluster), []byte(p.Name), p.Key)
	return digest[:]
}

// Bytes returns the compact encoding, which omits the cluster name.
func (p *NodeCert) Bytes() []byte {
	b := []byte{0}
	if p.byECDSA {
		b[0] = 1
	}
	b = slices.Concat(b, p.Grant[:], p.issuer[:])
	b = binary.BigEndian.AppendUint32(b, p.until)
	b = appendFields(b, []byte(p.Name), []byte(p.Key), p.admission, p.signature)
	return appendFields(b, p.Tags...)
}

// ParseNodeCert parses the compact encoding. It does not verify any signature.
func ParseNodeCert(cluster string, b []byte) (*NodeCert, error) {
	if len(b) > maxNodeCert {
		return nil, errMalformed
	}
	r := fieldReader{rest: bytes.Clone(b)}
	kind := r.fixed(1)[0]
	p := &NodeCert{Cluster: cluster, byECDSA: kind == 1}
	p.Grant = ID(r.fixed(len(p.Grant)))
	p.issuer = ID(r.fixed(len(p.issuer)))
	p.until = binary.BigEndian.Uint32(r.fixed(4))
	p.Name = string(r.field())
	p.Key = r.field()
	p.admission = r.field()
	p.signature = r.field()
	p.Tags = r.remainingFields()
	if r.short || kind > 1 || !p.isWellFormed() {
		return nil, errMalformed
	}
	return p, nil
}

func (p *NodeCert) isWellFormed() bool {
	return codec.ValidName(p.Cluster) == nil && codec.ValidName(p.Name) == nil && validTags(p.Tags) == nil &&
		(p.Key.isEd25519() || len(p.Key) == p256Size) &&
		(len(p.admission) == 0 || len(p.admission) == ed25519.SignatureSize) &&
		len(p.signature) <= maxSignature
}

// The serial number of a node certificate consists of serialMark, the grant ID, and a prefix of the key ID. It does not
// change on renewal, so revoking it also revokes renewals. It includes the grant ID because an open connection knows
// only its peer's name and serial number.
const (
	serialMark = 0x50
	serialSize = 13
)

func (p *NodeCert) serial() []byte {
	key := p.Key.id()
	return slices.Concat([]byte{serialMark}, p.Grant[:], key[:])[:serialSize]
}

func (p *NodeCert) Serial() string { return hex.EncodeToString(p.serial()) }

// grantOfSerial returns the zero ID if the serial number does not have the format above.
func grantOfSerial(serial string) (grant ID) {
	if digits, marked := strings.CutPrefix(serial, "50"); marked && len(serial) == 2*serialSize {
		_ = grant.UnmarshalText([]byte(digits[:2*len(grant)])) // cannot fail: serial numbers are hexadecimal
	}
	return grant
}
