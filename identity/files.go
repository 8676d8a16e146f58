package identity

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/secretfile"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Names of the files in an identity directory; the package comment describes them.
const (
	FileAuthority    = "ca.crt"
	FileAuthorityKey = "ca.key" // only in the CA's directory
	FileCertificate  = "node.crt"
	FileKey          = "node.key"
	FileGossipKeys   = "gossip.key"
	FileRevoked      = "revoked"
	FilePublished    = "revoked.signed"
	FilePolicy       = "policy"
)

// maxFile limits the size of a certificate, key, policy or revocation file. A larger file is rejected.
const maxFile = 1 * fsutil.MiB

func read(dir, name string, optional bool) ([]byte, error) {
	path := filepath.Join(dir, name)
	b, err := fsutil.ReadRegular(path, maxFile)
	if optional && errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return bytes.TrimPrefix(b, []byte("\ufeff")), err
}

// readList reads the revoked or policy file, and returns nil if it does not exist. An empty file or one that has
// disappeared is an error, because a failed copy or an accidental deletion must not lift any restriction.
func (id *Identity) readList(name string, existed bool) ([]byte, error) {
	path := filepath.Join(id.dir, name)
	b, err := read(id.dir, name, true)
	switch {
	case err != nil:
		return nil, err
	case b == nil && existed:
		return nil, fmt.Errorf("%s was removed, and its last contents still apply; restore it (a file with only a # comment has no entries), or restart the node to run without it", path)
	case b != nil && len(b) == 0:
		return nil, fmt.Errorf("%s is empty, possibly after a failed copy; copy it again, or add a # comment if it should have no entries", path)
	}
	return b, nil
}

func readSecret(dir, name string) ([]byte, error) {
	if err := secretfile.Check(filepath.Join(dir, name)); err != nil {
		return nil, err
	}
	return read(dir, name, false)
}

func create(dir, name string, mode fs.FileMode, b []byte) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		_ = os.Remove(f.Name()) // a partial file would block the next attempt
	}
	return err
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func blocks(b []byte, kind string) (ders [][]byte) {
	for {
		var block *pem.Block
		if block, b = pem.Decode(b); block == nil {
			return ders
		}
		if block.Type == kind {
			ders = append(ders, block.Bytes)
		}
	}
}
