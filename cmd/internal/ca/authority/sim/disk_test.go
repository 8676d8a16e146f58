//go:build integration

package sim

import (
	"crypto/x509"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// backup is the files of a directory, by their relative paths.
type backup map[string][]byte

func backUp(t *testing.T, dir string) backup {
	b := make(backup)
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		b[path], err = os.ReadFile(filepath.Join(dir, path))
		return err
	}))
	return b
}

func (b backup) restore(t *testing.T, dir string) {
	must(t, os.RemoveAll(dir))
	must(t, os.MkdirAll(dir, 0o700))
	for path, text := range b {
		path = filepath.Join(dir, path)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, text, 0o600))
	}
}

// without returns a copy that lacks one file.
func (b backup) without(lost string) backup {
	rest := make(backup)
	for path, text := range b {
		if path != lost {
			rest[path] = text
		}
	}
	return rest
}

// fileTrust is the path of a node's charter in its data directory.
const fileTrust = "identity/" + charter.FileTrust

// unionOf returns the union of the charters in the backups of nodes and of the CA.
func (w *world) unionOf(backups ...backup) *charter.State {
	union := charter.NewState(w.signer.Cluster(), []*x509.Certificate{w.signer.Certificate()})
	for _, b := range backups {
		for _, path := range []string{fileTrust, charter.FileSigned} {
			bundle, err := charter.ParseBundle(b[path])
			must(w.t, err)
			union, _, _ = union.Merge(bundle)
		}
	}
	return union
}
