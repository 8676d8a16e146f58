package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

func TestLostAuthorityKeyAsksForTheBackup(t *testing.T) {
	dir := t.TempDir()
	if _, err := makeAuthority(dir, "", pki.AuthorityConfig{}); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, pki.FileAuthorityKey)); err != nil {
		t.Fatal(err)
	}
	_, err := openAuthority(dir, "")
	if err == nil || !strings.Contains(err.Error(), "backup") || strings.Contains(err.Error(), "parley init") {
		t.Errorf("got %v, want advice to restore the backup", err)
	}
}
