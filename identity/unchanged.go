package identity

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/secretfile"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// inputs captures everything that the result of a reload depends on, so that a reload can be skipped if nothing has
// changed. A node reloads every few seconds, and parsing the files each time would be a large part of an idle leaf's
// work.
//
// It hashes the contents of the files, since their timestamps can miss a change.
type inputs struct {
	state  *state
	period uint64
	files  [sha256.Size]byte
}

func (id *Identity) currentInputs() inputs {
	h := sha256.New()
	entries, err := os.ReadDir(id.dir) // file names matter, because a misnamed file causes a warning
	if err != nil {
		return inputs{} // force a reload; the files may be readable even if the directory is not
	}
	fmt.Fprintln(h, secretfile.Check(filepath.Join(id.dir, pki.FileKey)))
	for _, entry := range entries {
		name := entry.Name()
		fmt.Fprintf(h, "%q\n", name)
		switch strings.ToLower(name) { // some file systems ignore case
		case pki.FileAuthority, pki.FileCertificate, pki.FileKey, pki.FileRevoked, pki.FilePolicy, pki.FilePublished:
			text, err := fsutil.ReadRegular(filepath.Join(id.dir, name), max(pki.MaxFile, pki.MaxPublished))
			fmt.Fprintln(h, len(text), err)
			h.Write(text)
		}
	}
	return inputs{id.current.Load(), id.period.current(time.Now()), [sha256.Size]byte(h.Sum(nil))}
}

// reloadIfChangedLocked requires id.reloading.
func (id *Identity) reloadIfChangedLocked() error {
	before := id.currentInputs()
	if before.state != nil && before == id.reloaded {
		return nil
	}
	id.reloaded = inputs{}
	err := id.reload()
	if err == nil && id.currentInputs() == before { // otherwise the files may have changed during the reload
		id.reloaded = before
	}
	return err
}
