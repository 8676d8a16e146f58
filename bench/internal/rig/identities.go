package rig

import (
	"crypto/rand"
	"encoding/base64"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// IssueIdentities creates a CA and a gossip key, and writes the identity of each named node to dir/NAME.
func IssueIdentities(dir string, names ...string) error {
	ca, err := pki.NewAuthority("bench", pki.AuthorityConfig{})
	if err != nil {
		return err
	}
	var key [32]byte
	_, _ = rand.Read(key[:]) // never fails
	line := base64.StdEncoding.EncodeToString(key[:]) + "\n"
	for _, name := range names {
		if _, err := ca.Issue(filepath.Join(dir, name), name, pki.Leaf{}); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name, pki.FileGossipKeys), []byte(line), 0o600); err != nil {
			return err
		}
	}
	return nil
}
