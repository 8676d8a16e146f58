package trust

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

type newIdentity struct {
	key       crypto.Signer
	authority *x509.Certificate
	known     *charter.State
	nodeCert  *charter.NodeCert
	seeds     []string

	introduction *charter.SignedCharter // set only for a rebuilt node
}

// write saves the identity in dir. It writes node.crt last, so that after a crash the enrollment is repeated with the
// pending key.
func (n newIdentity) write(dir string) error {
	known, _, err := n.known.Merge(charter.Bundle{NodeCerts: [][]byte{n.nodeCert.Bytes()}})
	if err != nil {
		return err
	}
	stored := charter.Stored{Bundle: known.MissingFrom(nil), NodeCert: n.nodeCert.Bytes(), Seeds: n.seeds, Introduction: n.introduction}
	for _, f := range []struct {
		name string
		mode fs.FileMode
		text []byte
	}{
		{charter.FileTrust, 0o600, stored.Encode()},
		{pki.FileAuthority, 0o644, authoritiesWith(dir, n.authority)},
		{pki.FileKey, 0o600, encodeKey(n.key)},
		{pki.FileCertificate, 0o644, encodeCertificate(n.nodeCert.DER())},
	} {
		if err := fsutil.WriteFileForOwner(filepath.Join(dir, f.name), f.mode, f.text); err != nil {
			return unwritable(dir, err)
		}
	}
	_ = os.Remove(pendingPath(dir, n.nodeCert.Grant)) // node.key now holds the same key
	return nil
}

func authoritiesWith(dir string, authority *x509.Certificate) []byte {
	text, _ := fsutil.ReadRegular(filepath.Join(dir, pki.FileAuthority), fsutil.MiB) // a new identity has no such file
	for block, rest := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff"))); block != nil; block, rest = pem.Decode(rest) {
		if bytes.Equal(block.Bytes, authority.Raw) {
			return text
		}
	}
	return encodeCertificate(authority.Raw)
}

func readStored(dir string) (charter.Stored, error) {
	stored, err := charter.ReadStored(dir)
	if errors.Is(err, fs.ErrPermission) {
		return stored, fmt.Errorf("the charter in %s cannot be read, and a new identity would erase it: %w; repeat the command as the owner of that directory", dir, err)
	}
	return stored, nil // treat any other unreadable file as empty
}

func unwritable(dir string, err error) error {
	return fmt.Errorf("cannot write the new identity to %s: %w; choose a directory that is writable by this user and has free space", dir, err)
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func encodeKey(key crypto.Signer) []byte {
	der, _ := x509.MarshalPKCS8PrivateKey(key) // cannot fail for Ed25519
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

func readPEM(path string) ([]byte, error) {
	text, err := fsutil.ReadRegular(path, fsutil.MiB)
	if block, _ := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff"))); block != nil {
		return block.Bytes, err
	}
	return nil, err
}

// pendingPath returns the path of the key for an enrollment in progress. The name includes the grant, so that a later
// invitation never admits a key that was stolen with the disk.
func pendingPath(dir string, grant charter.ID) string {
	return filepath.Join(dir, pki.FileKey+"."+grant.String())
}

func pendingKey(dir string, grant charter.ID) (crypto.Signer, error) {
	path := pendingPath(dir, grant)
	der, err := readPEM(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, unwritable(dir, err)
	}
	stored, _ := x509.ParsePKCS8PrivateKey(der)
	if key, ok := stored.(ed25519.PrivateKey); ok {
		return key, nil
	}
	key, err := newKey(dir)
	if err != nil {
		return nil, err
	}
	if err := fsutil.WriteFileForOwner(path, 0o600, encodeKey(key)); err != nil {
		return nil, unwritable(dir, err)
	}
	return key, nil
}

func newKey(dir string) (crypto.Signer, error) {
	if err := fsutil.MkdirAll(dir, 0o700); err != nil {
		return nil, unwritable(dir, err)
	}
	_, key, err := ed25519.GenerateKey(rand.Reader)
	return key, err
}
