package identity

import (
	"crypto/sha256"
	"slices"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// A short seal is the byte shortVersion, the fingerprint of the certificate, and the signature.
const (
	shortVersion = 2
	shortHead    = 1 + sha256.Size

	// shortPurpose is appended to the purpose, so that a forwarding node cannot convert one form of seal into the
	// other.
	shortPurpose = "\x00short"
)

// ShortSeal is like [Identity.Seal], but includes only the certificate's fingerprint instead of the
// certificate. A peer can verify a short seal once it has seen the certificate, in a full seal or through
// Remember.
func (x *identityAPI) ShortSeal(purpose string, message ...[]byte) ([]byte, error) {
	s := x.id.current.Load()
	signature, err := s.sign(purpose+shortPurpose, message)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(s.leaf.Raw)
	x.id.certificates.Put(sum, s.leaf.Raw, cacheSize)
	return slices.Concat([]byte{shortVersion}, sum[:], signature), nil
}

// Remember verifies a peer's DER-encoded certificate and caches it for verifying short seals. The cache holds
// at least the 32,768 most recently used certificates. Each use verifies the certificate against the current
// files.
//
// Errors: [*PeerError].
func (x *identityAPI) Remember(der []byte) error {
	if len(der) > maxLeaf {
		return &PeerError{Err: errLargeLeaf}
	}
	_, err := x.id.verifyDER(x.id.current.Load(), slices.Clone(der))
	return err
}

// Remembered returns the cached DER-encoded certificate with the given fingerprint, or nil.
func (x *identityAPI) Remembered(f pki.Fingerprint) []byte {
	der, _ := x.id.certificates.Get(f, cacheSize)
	return slices.Clone(der)
}

// CertificateOf returns the DER-encoded certificate that a short seal refers to. It returns nil for a full
// seal or an unknown certificate.
func (x *identityAPI) CertificateOf(seal []byte) []byte {
	if !isShort(seal) {
		return nil
	}
	return x.Remembered(pki.Fingerprint(seal[1:shortHead]))
}

func isShort(seal []byte) bool { return len(seal) >= shortHead && seal[0] == shortVersion }

func (id *Identity) verifyFingerprint(s *state, f pki.Fingerprint) (checked, error) {
	der, ok := id.certificates.Get(f, cacheSize)
	if !ok {
		return checked{}, &PeerError{Err: &pki.UnknownCertificateError{Fingerprint: f}}
	}
	return id.verifyDER(s, der)
}
