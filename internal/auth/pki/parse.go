package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"unicode/utf8"
)

const (
	PEMCertificate = "CERTIFICATE"
	pemKey         = "PRIVATE KEY"
	pemECKey       = "EC PRIVATE KEY" // the format that openssl writes
)

// maxAuthorities limits the CAs that a node trusts, and their revocation lists. A file with more is rejected.
const maxAuthorities = 16

func ReadAuthorities(dir string) ([]*x509.Certificate, error) {
	b, err := Read(dir, FileAuthority, false)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, FileAuthority)
	ders := Blocks(b, PEMCertificate)
	if len(ders) == 0 {
		return nil, fmt.Errorf("%s: %w", path, NotPEM("certificate", b))
	}
	if len(ders) > maxAuthorities {
		return nil, fmt.Errorf("%s contains %d PEM certificates, but must contain 1 to %d", path, len(ders), maxAuthorities)
	}
	var certs []*x509.Certificate
	for _, der := range ders {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if !cert.IsCA {
			return nil, fmt.Errorf("%s: %s is not a CA certificate", path, cert.Subject)
		}
		certs = append(certs, cert)
	}
	return certs, nil
}

func ParseKey(path string, b []byte) (crypto.Signer, error) {
	key, err := decodeKey(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if signer, ok := key.(crypto.Signer); ok && IsSupportedKey(signer.Public()) {
		return signer, nil
	}
	kind := "a key of an unsupported type"
	switch key := key.(type) {
	case *rsa.PrivateKey:
		kind = "an RSA key"
	case *ecdsa.PrivateKey:
		kind = "an ECDSA " + key.Params().Name + " key"
	}
	return nil, fmt.Errorf("%s contains %s; the key must be Ed25519 or ECDSA P-256", path, kind)
}

func decodeKey(b []byte) (any, error) {
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		switch {
		case block.Type == "ENCRYPTED "+pemKey, strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED"):
			return nil, errors.New(`the key is encrypted with a passphrase; decrypt it with "openssl pkey -in FILE -out NEWFILE"`)
		case block.Type == pemKey:
			return x509.ParsePKCS8PrivateKey(block.Bytes)
		case block.Type == pemECKey:
			return x509.ParseECPrivateKey(block.Bytes)
		case block.Type == "RSA "+pemKey:
			return x509.ParsePKCS1PrivateKey(block.Bytes)
		}
	}
	return nil, NotPEM("private key", b)
}

func NotPEM(wanted string, b []byte) error {
	found := `has no "-----BEGIN" line`
	switch block, _ := pem.Decode(b); {
	case block != nil:
		found = fmt.Sprintf("contains a block of type %.40q", block.Type)
	case len(bytes.TrimSpace(b)) == 0:
		found = "is empty"
	case bytes.HasPrefix(b, []byte("\xff\xfe")), bytes.HasPrefix(b, []byte("\xfe\xff")):
		found = "is UTF-16 and must be UTF-8"
	case bytes.Contains(b, []byte("-----BEGIN")):
		found = "is truncated, indented, or missing its line breaks"
	case b[0] == 0x30 && !utf8.Valid(b): // an ASN.1 sequence
		found = "looks like DER or PKCS #12, which openssl can convert"
	}
	return fmt.Errorf("no %s in PEM format: the file %s", wanted, found)
}

// IsSupportedKey accepts the key types whose signatures are small and fast enough.
func IsSupportedKey(public any) bool {
	switch k := public.(type) {
	case ed25519.PublicKey:
		return true
	case *ecdsa.PublicKey:
		return k.Curve == elliptic.P256()
	}
	return false
}

// publicKey has the method that all public keys of the standard library share.
type publicKey interface{ Equal(crypto.PublicKey) bool }

var _ publicKey = ed25519.PublicKey(nil)

func Matches(cert *x509.Certificate, key crypto.Signer) bool {
	public, ok := cert.PublicKey.(publicKey)
	return ok && public.Equal(key.Public())
}

// MaxShortSeal is the size of the largest short seal, in bytes.
const MaxShortSeal = 105

// Fingerprint is the SHA-256 hash of a certificate in DER.
type Fingerprint = [sha256.Size]byte

// UnknownCertificateError means that a short seal refers to a certificate that an identity has not seen.
// The identity can open the seal once it has remembered the certificate.
type UnknownCertificateError struct{ Fingerprint Fingerprint }

func (e *UnknownCertificateError) Error() string {
	return fmt.Sprintf("its certificate (SHA-256 %x) has not arrived yet", e.Fingerprint)
}
