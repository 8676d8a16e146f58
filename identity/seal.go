package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/binary"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// sealVersion is the first byte of a full seal. It is followed by the length of the compact certificate (2 bytes,
// big-endian), the certificate and the signature.
const sealVersion = 1

const sealHead = 1 + 2

// Seal signs a message so that it can be verified after other nodes have relayed it. The returned seal
// contains the signature and the compressed certificate. It is about 270 bytes with a certificate from
// "parley ca", and up to 4.2 KiB with other certificates.
//
// The seal is valid only for the same purpose and the same division of the message into parts.
func (id *Identity) Seal(purpose string, message ...[]byte) ([]byte, error) {
	s := id.current.Load()
	signature, err := s.sign(purpose, message)
	if err != nil {
		return nil, err
	}
	b := make([]byte, 0, sealHead+len(s.compact)+len(signature))
	b = append(b, sealVersion)
	b = binary.BigEndian.AppendUint16(b, uint16(len(s.compact)))
	b = append(b, s.compact...)
	return append(b, signature...), nil
}

func (s *state) sign(purpose string, message [][]byte) ([]byte, error) {
	key := s.chain.PrivateKey.(crypto.Signer)
	options := crypto.SignerOpts(crypto.Hash(0)) // Ed25519 signs the digest as a message
	if _, ec := key.Public().(*ecdsa.PublicKey); ec {
		options = crypto.SHA256
	}
	return key.Sign(rand.Reader, pki.SignedDigest(s.cluster, purpose, message), options)
}

// Open verifies a seal from [Identity.Seal] against the purpose and message, and returns the
// signer. The result is shared between calls and must not be modified.
//
// Errors: [*PeerError].
func (id *Identity) Open(seal []byte, purpose string, message ...[]byte) (*Peer, error) {
	s := id.current.Load()
	c, signature, err := id.sealer(s, seal)
	if err != nil {
		return nil, err
	}
	if isShort(seal) {
		purpose += shortPurpose
	}
	digest := pki.SignedDigest(s.cluster, purpose, message)
	good := false
	switch key := c.cert.PublicKey.(type) {
	case ed25519.PublicKey:
		good = ed25519.Verify(key, digest, signature)
	case *ecdsa.PublicKey:
		good = ecdsa.VerifyASN1(key, digest, signature)
	}
	if !good {
		return nil, &PeerError{Name: c.peer.Name, Err: ErrSignature}
	}
	return c.peer, nil
}

// maxECDSA is the maximum size of an ASN.1-encoded P-256 signature.
const maxECDSA = 72

func (id *Identity) sealer(s *state, seal []byte) (c checked, signature []byte, err error) {
	if isShort(seal) {
		c, err = id.verifyFingerprint(s, pki.Fingerprint(seal[1:shortHead]))
		return c, seal[shortHead:], err
	}
	if len(seal) < sealHead || seal[0] != sealVersion {
		return c, nil, &PeerError{Err: ErrNoCertificate}
	}
	size := sealHead + int(binary.BigEndian.Uint16(seal[1:]))
	if len(seal) < size {
		return c, nil, &PeerError{Err: ErrNoCertificate}
	}
	c, err = id.unpack(s, seal[sealHead:size])
	return c, seal[size:], err
}

// SealSize returns the maximum size in bytes of a full seal made with the current certificate.
func (x *identityAPI) SealSize() int {
	s := x.id.current.Load()
	signature := ed25519.SignatureSize
	if _, ec := s.leaf.PublicKey.(*ecdsa.PublicKey); ec {
		signature = maxECDSA
	}
	return sealHead + len(s.compact) + signature
}

// Sealer verifies the certificate in a seal and returns the node that it identifies. It does not verify the signature.
// Use it to recheck a seal cheaply after [Identity.Open] has accepted it once.
//
// Errors: [*PeerError].
func (x *identityAPI) Sealer(seal []byte) (*Peer, error) {
	s := x.id.current.Load()
	c, _, err := x.id.sealer(s, seal)
	return c.peer, err
}
