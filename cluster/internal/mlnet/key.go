package mlnet

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

type Key struct {
	Secret  []byte
	ID      string
	packets cipher.AEAD
	proof   tls.Certificate // proves knowledge of the secret in a TLS handshake
}

func NewKey(secret []byte) (*Key, error) {
	if n := len(secret); n != 16 && n != 24 && n != 32 {
		return nil, fmt.Errorf("the key is %d bytes; AES needs 16, 24 or 32", n)
	}
	k := &Key{Secret: bytes.Clone(secret), ID: KeyID(secret)}
	key, err := hkdf.Key(sha256.New, secret, nil, "parley gossip packets 1", 32)
	if err != nil {
		return nil, err
	}
	seed, _ := hkdf.Key(sha256.New, secret, nil, "parley gossip streams 1", ed25519.SeedSize) // fails only if the first call does
	block, _ := aes.NewCipher(key)                                                            // fails only for an invalid key size
	if k.packets, err = cipher.NewGCMWithRandomNonce(block); err != nil {
		return nil, err
	}
	// TLS needs a certificate, but peers compare only its public key.
	private := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Unix(1<<32, 0)}
	der, err := x509.CreateCertificate(nil, template, template, private.Public(), private)
	if err != nil {
		return nil, err
	}
	k.proof = tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}
	return k, nil
}

func (k *Key) protocol() string { return "parley/" + k.ID }

// provenBy reports whether a peer's certificate has the derived public key. Package tls verifies possession of the
// private key.
func (k *Key) provenBy(certificates []*x509.Certificate) bool {
	own := k.proof.PrivateKey.(ed25519.PrivateKey).Public().(ed25519.PublicKey)
	return len(certificates) > 0 && own.Equal(certificates[0].PublicKey)
}

// KeyID identifies a key without revealing it: 8 hexadecimal digits of its hash.
func KeyID(key []byte) string {
	sum := sha256.Sum256(append([]byte("parley gossip key\n"), key...))
	return hex.EncodeToString(sum[:4])
}

// EncryptionOverhead is the number of bytes that Encrypt adds: wire.KindEncrypted, and the AES-256-GCM nonce and tag.
//
// Nonces are random, so a key should encrypt at most 2^32 packets, counted over all members (NIST SP 800-38D, and
// [cipher.NewGCMWithRandomNonce]). An idle member sends about two packets a second, a probe and an ack, so 100 members
// reach that limit in 250 days, and 1,000 in 25 days. The chance that any nonce repeats is then 2^-33, and it grows
// with the square of the count. Nothing rotates the key automatically: docs/operations/security.md has a schedule.
const EncryptionOverhead = 1 + 12 + 16

var (
	ErrPlainPacket   = errors.New("the packet is not encrypted; give the sender this node's gossip key")
	ErrSealedPacket  = errors.New("the packet is encrypted and this node has no gossip key; give this node the sender's key")
	ErrForeignPacket = errors.New(`the sender has a different gossip key; give both nodes the same key ("parley keys list" shows the key IDs)`)
)

// Ring is a snapshot of the gossip keys, primary key first. An empty ring means no encryption.
type Ring []*Key

func (r Ring) Encrypt(packet []byte) []byte {
	if len(r) == 0 {
		return packet
	}
	out := append(make([]byte, 0, len(packet)+EncryptionOverhead), wire.KindEncrypted)
	return r[0].packets.Seal(out, nil, packet, nil)
}

func (r Ring) Decrypt(packet []byte) ([]byte, error) {
	switch encrypted := packet[0] == wire.KindEncrypted; {
	case len(r) == 0 && encrypted:
		return nil, ErrSealedPacket
	case len(r) == 0:
		return bytes.Clone(packet), nil
	case !encrypted:
		return nil, ErrPlainPacket
	}
	buf := make([]byte, 0, len(packet))
	for _, key := range r {
		if plain, err := key.packets.Open(buf, nil, packet[1:], nil); err == nil {
			return plain, nil
		}
	}
	return nil, ErrForeignPacket
}
