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

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// newIdentity is what a node has after its admission.
type newIdentity struct {
	key       crypto.Signer
	authority *x509.Certificate
	known     *charter.State
	pass      *charter.NodeCert
	seeds     []string

	introduction *charter.SignedCharter // of a rebuilt node
}

// write ends with node.crt. After a crash before that, the admission is repeated with the pending key.
func (n newIdentity) write(dir string) error {
	known, _, err := n.known.Merge(charter.Bundle{NodeCerts: [][]byte{n.pass.Bytes()}})
	if err != nil {
		return err
	}
	stored := charter.Stored{Bundle: known.MissingFrom(nil), NodeCert: n.pass.Bytes(), Seeds: n.seeds, Introduction: n.introduction}
	for _, f := range []struct {
		name string
		mode fs.FileMode
		text []byte
	}{
		{charter.FileTrust, 0o600, stored.Encode()},
		{identity.FileAuthority, 0o644, authoritiesWith(dir, n.authority)},
		{identity.FileKey, 0o600, encodeKey(n.key)},
		{identity.FileCertificate, 0o644, encodeCertificate(n.pass.DER())},
	} {
		if err := fsutil.WriteFileForOwner(filepath.Join(dir, f.name), f.mode, f.text); err != nil {
			return unwritable(dir, err)
		}
	}
	_ = os.Remove(pendingPath(dir, n.pass.Grant)) // it is a copy of node.key
	return nil
}

// authoritiesWith returns the text of ca.crt. If dir has a file with that authority, its further authorities are kept.
func authoritiesWith(dir string, authority *x509.Certificate) []byte {
	text, _ := fsutil.ReadRegular(filepath.Join(dir, identity.FileAuthority), fsutil.MiB) // a new identity has none
	for block, rest := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff"))); block != nil; block, rest = pem.Decode(rest) {
		if bytes.Equal(block.Bytes, authority.Raw) {
			return text
		}
	}
	return encodeCertificate(authority.Raw)
}

// readStored returns what a former identity in dir has known.
func readStored(dir string) (charter.Stored, error) {
	stored, err := charter.ReadStored(dir)
	if errors.Is(err, fs.ErrPermission) {
		return stored, fmt.Errorf("the charter in %s cannot be read, and a new identity would erase it: %w; repeat the command as the owner of that directory", dir, err)
	}
	return stored, nil // what is no readable file has no charter
}

func unwritable(dir string, err error) error {
	return fmt.Errorf("cannot write the new identity to %s: %w; choose a directory that is writable by this user and has free space", dir, err)
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func encodeKey(key crypto.Signer) []byte {
	der, _ := x509.MarshalPKCS8PrivateKey(key) // it is one of Ed25519
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// readPEM returns the first block of a file, or nil.
func readPEM(path string) ([]byte, error) {
	text, err := fsutil.ReadRegular(path, fsutil.MiB)
	if block, _ := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff"))); block != nil {
		return block.Bytes, err
	}
	return nil, err
}

// pendingPath names the invitation, so that the next one never admits a key that was stolen with the disk.
func pendingPath(dir string, grant charter.ID) string {
	return filepath.Join(dir, identity.FileKey+"."+grant.String())
}

// pendingKey returns the key that applies with an invitation, and makes it if there is none.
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

// newKey makes a key, and the directory for it.
func newKey(dir string) (crypto.Signer, error) {
	if err := fsutil.MkdirAll(dir, 0o700); err != nil {
		return nil, unwritable(dir, err)
	}
	_, key, err := ed25519.GenerateKey(rand.Reader)
	return key, err
}
