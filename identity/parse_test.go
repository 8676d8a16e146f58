package identity

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

func noError[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestFilesFromWindowsEditors(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "a")
	for name, text := range map[string]string{pki.FileAuthority: "", pki.FileCertificate: "", pki.FileKey: "", pki.FileRevoked: "node:b\n", pki.FilePolicy: "node:c * *\n"} {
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
	path := filepath.Join(dirs["a"], pki.FileCertificate)
	chain := bytes.Join([][]byte{noError(os.ReadFile(path)), pki.EncodePEM(pki.PEMCertificate, issuer.Certificate().Raw)}, nil)
	err := errors.Join(fsutil.WriteFile(path, 0o644, chain), fsutil.WriteFile(filepath.Join(dirs["a"], pki.FileAuthority), 0o644, pki.EncodePEM(pki.PEMCertificate, root.Certificate().Raw)))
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
