package identity

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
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
		{"an RSA key", encodePEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey))},
		{"an RSA key", noError(encodeKey(rsaKey))},
		{"P-384", noError(encodeKey(p384))},
		{"passphrase", encodePEM("ENCRYPTED PRIVATE KEY", []byte{1})},
		{"passphrase", pem.EncodeToMemory(&pem.Block{Type: pemECKey, Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}})},
		{"OPENSSH PRIVATE KEY", encodePEM("OPENSSH PRIVATE KEY", []byte{1})},
		{"PUBLIC KEY", encodePEM("PUBLIC KEY", []byte{1})},
		{"CERTIFICATE", encodePEM(pemCertificate, []byte{1})},
		{"DER", noError(x509.MarshalPKCS8PrivateKey(p384))},
		{"truncated", noError(encodeKey(p384))[:100]},
		{"UTF-16", []byte("\xff\xfe-\x00")},
		{"empty", nil},
	} {
		if _, err := parseKey("node.key", c.file); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want an error that contains %q", err, c.want)
		}
	}
}

func TestFilesFromWindowsEditors(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "a")
	for name, text := range map[string]string{FileAuthority: "", FileCertificate: "", FileKey: "", FileRevoked: "node:b\n", FilePolicy: "node:c * *\n"} {
		path := filepath.Join(dirs["a"], name)
		b, _ := os.ReadFile(path)
		if err := os.WriteFile(path, []byte("\ufeff"+strings.ReplaceAll(string(b)+text, "\n", "\r\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	id := load(t, dirs["a"])
	if _, err := friend.Of(id).Known("b 1"); !errors.Is(err, ErrRevoked) || !id.Allows(&Peer{Name: "c"}, "send", "t") {
		t.Errorf("revoked and policy were misread: %v", err)
	}
}

// Most PKIs append the intermediate CA to the leaf certificate and distribute only the root as ca.crt. Parley does not
// follow chains, so the error must advise adding the intermediate to ca.crt.
func TestIssuerInTheWrongFile(t *testing.T) {
	issuer, dirs := issueNodes(t, "shop", "a")
	root, _ := issueNodes(t, "root")
	path := filepath.Join(dirs["a"], FileCertificate)
	chain := bytes.Join([][]byte{noError(os.ReadFile(path)), encodePEM(pemCertificate, issuer.cert.Raw)}, nil)
	err := errors.Join(fsutil.WriteFile(path, 0o644, chain), fsutil.WriteFile(filepath.Join(dirs["a"], FileAuthority), 0o644, encodePEM(pemCertificate, root.cert.Raw)))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Load(dirs["a"]); !errors.Is(err, ErrStranger) || !strings.Contains(err.Error(), "append it to ca.crt") {
		t.Error(err)
	}
}

func TestReadersDoNotWaitForReload(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "a")
	id := load(t, dirs["a"])
	id.mu.Lock() // simulates a Reload in progress; the calls below must not need this lock
	defer id.mu.Unlock()
	id.Changed()
	noError(id.Open(noError(id.Seal("test")), "test"))
}
