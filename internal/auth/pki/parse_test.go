package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"
)

func noError[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestErrorDescribesUnusableKey(t *testing.T) {
	rsaKey := noError(rsa.GenerateKey(rand.Reader, 1024))
	p384 := noError(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	for _, c := range []struct {
		want string
		file []byte
	}{
		{"an RSA key", EncodePEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey))},
		{"an RSA key", noError(encodeKey(rsaKey))},
		{"P-384", noError(encodeKey(p384))},
		{"passphrase", EncodePEM("ENCRYPTED PRIVATE KEY", []byte{1})},
		{"passphrase", pem.EncodeToMemory(&pem.Block{Type: pemECKey, Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}})},
		{"OPENSSH PRIVATE KEY", EncodePEM("OPENSSH PRIVATE KEY", []byte{1})},
		{"PUBLIC KEY", EncodePEM("PUBLIC KEY", []byte{1})},
		{"CERTIFICATE", EncodePEM(PEMCertificate, []byte{1})},
		{"DER", noError(x509.MarshalPKCS8PrivateKey(p384))},
		{"truncated", noError(encodeKey(p384))[:100]},
		{"UTF-16", []byte("\xff\xfe-\x00")},
		{"empty", nil},
	} {
		if _, err := ParseKey("node.key", c.file); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want an error that contains %q", err, c.want)
		}
	}
}
