package parleytest

import (
	"crypto/rand"
	"encoding/base64"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// NewSecured is like [New], but issues a certificate to each node whose Config has no identity, so that the
// cluster uses mTLS. A node keeps its identity across restarts.
func NewSecured(t testing.TB) *Cluster {
	t.Helper()
	signer, err := pki.NewAuthority("parleytest", pki.AuthorityConfig{})
	if err != nil {
		t.Fatalf("parleytest: create a CA: %v", err)
	}
	key := make([]byte, 32)
	rand.Read(key)
	dir := t.TempDir()
	c := New(t)
	c.authority = &authority{signer: signer, gossipKey: key, dir: dir}
	return c
}

type authority struct {
	signer    *pki.Authority
	gossipKey []byte
	dir       string
}

func (a *authority) identityOf(name string) (dir string, err error) {
	dir = filepath.Join(a.dir, name)
	keys := filepath.Join(dir, pki.FileGossipKeys)
	if _, err := os.Stat(keys); err == nil {
		return dir, nil
	}
	if _, err := a.signer.Issue(dir, name, pki.Leaf{}); err != nil {
		return "", err
	}
	return dir, os.WriteFile(keys, []byte(base64.StdEncoding.EncodeToString(a.gossipKey)+"\n"), 0o600)
}
