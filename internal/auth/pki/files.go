package pki

import (
	"bytes"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/secretfile"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Names of the files in an identity directory and in the CA's directory.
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

// MaxFile limits the size of a certificate, key, policy or revocation file. A larger file is rejected.
const MaxFile = 1 * fsutil.MiB

func Read(dir, name string, optional bool) ([]byte, error) {
	path := filepath.Join(dir, name)
	b, err := fsutil.ReadRegular(path, MaxFile)
	if optional && errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return bytes.TrimPrefix(b, []byte("\ufeff")), err
}

func ReadSecret(dir, name string) ([]byte, error) {
	if err := secretfile.Check(filepath.Join(dir, name)); err != nil {
		return nil, err
	}
	return Read(dir, name, false)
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

func EncodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func Blocks(b []byte, kind string) (ders [][]byte) {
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
