package charter

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// MaxBundle limits an encoded Bundle, in bytes.
const MaxBundle = 32 << 20

// Bundle is some or all of a State, on its way or in a file. It may come from anybody.
type Bundle struct {
	Editions  []SignedCharter `json:"editions,omitempty"`
	Delta     *Delta          `json:"delta,omitempty"` // instead of Editions
	NodeCerts [][]byte        `json:"passes,omitempty"`
	Secrets   [][]byte        `json:"secrets,omitempty"` // the gossip keys that the editions name
}

// IsZero reports whether the bundle has nothing.
func (b Bundle) IsZero() bool {
	return len(b.Editions)+len(b.NodeCerts)+len(b.Secrets) == 0 && b.Delta == nil
}

// Public returns the bundle without its secrets.
func (b Bundle) Public() Bundle {
	b.Secrets = nil
	return b
}

// Encode returns JSON, or nil for an empty bundle.
func (b Bundle) Encode() []byte {
	if b.IsZero() {
		return nil
	}
	text, _ := json.Marshal(b) // it has only bytes
	return text
}

// ParseBundle is the reverse of Encode.
func ParseBundle(text []byte) (b Bundle, err error) {
	if len(text) == 0 {
		return b, nil
	}
	err = Decode(text, &b)
	return b, err
}

// The elements of all lists in a text are limited, because an empty one takes far more memory than bytes.
// A genuine bundle has few values besides editions and passes, each of which is much longer than minValueSize.
const (
	maxValues    = 16 * MaxGrants
	freeValues   = 256
	minValueSize = 64
)

// Decode reads JSON that has a bundle in it, within the limits of one. No error quotes the text.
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

// Pinned returns the authority that has made an invitation, if the bundle names it.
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

// Summary describes a State in under a kilobyte, without its secrets. It has the register's sums, then the ID of each
// edition. It is empty where there is no charter.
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

// SameCharter reports whether two states have the same editions.
func (s Summary) SameCharter(other Summary) bool { return bytes.Equal(s.editions(), other.editions()) }

// Digest returns the State.Digest of the state that the summary describes.
func (s Summary) Digest() Digest { return digestOfEditions(s.editions()) }
