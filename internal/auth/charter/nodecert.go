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

	until     uint32 // in Unix seconds. It has no beginning, so a clock that is behind does no harm
	admission []byte // the invitation's signature; empty if the charter has had the key from the start
	issuer    ID     // of the key that has signed
	byECDSA   bool   // the kind of that key
	signature []byte
}

const (
	maxNodeCert  = 3 << 10 // bytes of the short form
	p256Size     = 65
	maxSignature = 72
)

var errMalformed = errors.New("its certificate is malformed")

// Until returns the end that the issuer has set.
func (p *NodeCert) Until() time.Time { return time.Unix(int64(p.until), 0).UTC() }

// admissionDigest returns what the invitation signs.
func (p *NodeCert) admissionDigest() []byte {
	digest := digestOf("admission", []byte(p.Cluster), []byte(p.Name), p.Key)
	return digest[:]
}

// Bytes returns the short form, which lacks the cluster.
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

// ParseNodeCert reads the short form. It verifies nothing.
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

// The serial of a pass is serialMark, its grant, and the start of its key's ID. It stays at a renewal, so revoking
// it holds. An open connection knows only its peer's name and serial, and finds the grant by that.
const (
	serialMark = 0x50
	serialSize = 13
)

func (p *NodeCert) serial() []byte {
	key := p.Key.id()
	return slices.Concat([]byte{serialMark}, p.Grant[:], key[:])[:serialSize]
}

// Serial returns the serial in hexadecimal digits.
func (p *NodeCert) Serial() string { return hex.EncodeToString(p.serial()) }

// grantOfSerial returns the zero ID for the serial of another kind of certificate.
func grantOfSerial(serial string) (grant ID) {
	if digits, marked := strings.CutPrefix(serial, "50"); marked && len(serial) == 2*serialSize {
		_ = grant.UnmarshalText([]byte(digits[:2*len(grant)])) // a serial has only such digits
	}
	return grant
}
