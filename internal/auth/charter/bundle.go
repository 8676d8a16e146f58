package charter

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// MaxBundle is the maximum size of an encoded Bundle, in bytes. Servers and the CA store the charter in one Bundle with
// each node's latest certificate from each issuer. No command checks in advance that this Bundle will fit.
const MaxBundle = 32 << 20

// Bundle is the serialized form of all or part of a State, for the network or a file. Its contents are untrusted
// until they are merged.
type Bundle struct {
	Editions  []SignedCharter `json:"editions,omitempty"`
	Delta     *Delta          `json:"delta,omitempty"` // sent instead of Editions
	NodeCerts [][]byte        `json:"passes,omitempty"`
	Secrets   [][]byte        `json:"secrets,omitempty"` // the gossip keys that the editions refer to
}

func (b Bundle) IsZero() bool {
	return len(b.Editions)+len(b.NodeCerts)+len(b.Secrets) == 0 && b.Delta == nil
}

func (b Bundle) Public() Bundle {
	b.Secrets = nil
	return b
}

func (b Bundle) Encode() []byte {
	if b.IsZero() {
		return nil
	}
	text, _ := json.Marshal(b) // cannot fail: all fields are bytes
	return text
}

func ParseBundle(text []byte) (b Bundle, err error) {
	if len(text) == 0 {
		return b, nil
	}
	err = Decode(text, &b)
	return b, err
}

// These limits bound the number of JSON values in a bundle, because even an empty list element takes a lot of memory
// once parsed. A genuine bundle consists mostly of editions and certificates, each of which is much longer than
// minValueSize.
const (
	maxValues    = 16 * MaxGrants
	freeValues   = 256
	minValueSize = 64
)

// Decode parses JSON that contains a bundle, and enforces the size limits of a bundle. Errors never quote the input,
// which may contain secrets.
func Decode(text []byte, into any) error {
	allowed := min(maxValues, freeValues+len(text)/minValueSize)
	if len(text) > MaxBundle || bytes.Count(text, []byte(",")) > allowed {
		return fmt.Errorf("it exceeds %d bytes or %d values", MaxBundle, allowed)
	}
	if json.Unmarshal(bytes.TrimPrefix(text, []byte("\ufeff")), into) != nil {
		return errors.New("it is truncated, damaged, or not a charter")
	}
	return nil
}

// Pinned returns the certificate of the CA that created the invitation, or nil if the bundle does not contain it.
func (b Bundle) Pinned(i Invitation) *x509.Certificate {
	for _, e := range b.Editions {
		for _, h := range e.Handovers {
			if authority, err := x509.ParseCertificate(h.Authority); err == nil && i.Pins(authority) {
				return authority
			}
		}
	}
	return nil
}

// Summary describes a State without its secrets. It consists of the register's checksums (512 bytes), followed by the
// ID of each edition (32 bytes). It is empty if there is no charter.
type Summary []byte

func (s Summary) editions() []byte { return s[min(len(s), sumsSize):] }

func (s Summary) hasEdition(id Digest) bool {
	for known := range slices.Chunk(s.editions(), len(id)) {
		if bytes.Equal(known, id[:]) {
			return true
		}
	}
	return false
}

func (s Summary) sum(bucket int) ID {
	if len(s) < sumsSize {
		return ID{}
	}
	return ID(s[bucket*len(ID{}):])
}

func (s Summary) SameCharter(other Summary) bool { return bytes.Equal(s.editions(), other.editions()) }

func (s Summary) Digest() Digest { return digestOfEditions(s.editions()) }
