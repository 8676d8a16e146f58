package charter

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
)

// Key is a public key: either 32 bytes of Ed25519, or an uncompressed P-256 point.
type Key []byte

// KeyOf converts an Ed25519 or P-256 public key. It returns nil for any other type.
func KeyOf(public crypto.PublicKey) Key {
	switch public := public.(type) {
	case ed25519.PublicKey:
		return Key(public)
	case *ecdsa.PublicKey:
		if point, err := public.Bytes(); err == nil && public.Curve == elliptic.P256() {
			return point
		}
	}
	return nil
}

func (k Key) Equal(other Key) bool { return bytes.Equal(k, other) }

func (k Key) compare(other Key) int { return bytes.Compare(k, other) }

func (k Key) isEd25519() bool { return len(k) == ed25519.PublicKeySize }

func (k Key) id() ID {
	digest := digestOf("key", k)
	return ID(digest[:])
}

func (k Key) verifies(message, signature []byte) bool {
	if k.isEd25519() {
		return ed25519.Verify(ed25519.PublicKey(k), message, signature)
	}
	public, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), k)
	hashed := sha256.Sum256(message)
	return err == nil && ecdsa.VerifyASN1(public, hashed[:], signature)
}

// sign signs as X.509 does: with plain Ed25519, or with ECDSA and SHA-256.
func sign(key crypto.Signer, message []byte) ([]byte, error) {
	if KeyOf(key.Public()).isEd25519() {
		return key.Sign(rand.Reader, message, crypto.Hash(0))
	}
	hashed := sha256.Sum256(message)
	return key.Sign(rand.Reader, hashed[:], crypto.SHA256)
}

// ID identifies a grant or a key. It is only for lookup, and is too short to authenticate anything.
type ID [8]byte

func (id ID) String() string                   { return hex.EncodeToString(id[:]) }
func (id ID) MarshalText() ([]byte, error)     { return []byte(id.String()), nil }
func (id *ID) UnmarshalText(text []byte) error { return decodeHex(id[:], text) }
func (id ID) compare(other ID) int             { return bytes.Compare(id[:], other[:]) }

type Digest [sha256.Size]byte

func (d Digest) MarshalText() ([]byte, error)     { return hex.AppendEncode(nil, d[:]), nil }
func (d *Digest) UnmarshalText(text []byte) error { return decodeHex(d[:], text) }
func (d Digest) compare(other Digest) int         { return bytes.Compare(d[:], other[:]) }

func (d Digest) Short() string { return hex.EncodeToString(d[:6]) }

func decodeHex(into, text []byte) error {
	if len(text) != 2*len(into) {
		return errors.New("a digest has the wrong length")
	}
	_, err := hex.Decode(into, text)
	return err
}

// digestOf hashes a purpose string and length-prefixed parts, so that digests cannot collide across purposes or
// across different splits of the same bytes.
func digestOf(purpose string, parts ...[]byte) Digest {
	h := sha256.New()
	h.Write([]byte("parley charter 1\n" + purpose + "\n"))
	for _, part := range parts {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	return Digest(h.Sum(nil))
}

// PolicyDigest returns a hash of a policy's rules that ignores comments, white space, line endings and the order of
// the rules.
func PolicyDigest(text []byte) Digest {
	var rules [][]byte
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	for line := range bytes.FieldsFuncSeq(text, func(r rune) bool { return r == '\r' || r == '\n' }) {
		rule, _, _ := bytes.Cut(line, []byte("#"))
		if words := bytes.Fields(rule); len(words) > 0 {
			rules = append(rules, bytes.Join(words, []byte(" ")))
		}
	}
	return digestOf("policy", union(rules, nil, bytes.Compare)...)
}

func randomBytes(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.Read(b) // never fails
	return b
}
