// Package pki has the certificate authority (CA) of a cluster, and the files that it shares with the identities of nodes:
// certificates, keys and revocation lists. Package identity describes the files.
package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/policy"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// KeyType selects the algorithm of a key pair.
type KeyType string

const (
	Ed25519 KeyType = "ed25519" // the default
	P256    KeyType = "p256"    // ECDSA, for environments that require a NIST curve
)

const (
	// AuthorityLifetime is the default validity period of a CA certificate.
	AuthorityLifetime = 10 * 365 * 24 * time.Hour

	// LeafLifetime is the default validity period of a node's certificate.
	LeafLifetime = 365 * 24 * time.Hour

	// backdated is how far in the past a certificate's validity starts, to allow for clock skew.
	backdated = time.Hour
)

// Authority is the certificate authority (CA) that signs the certificates of a cluster's nodes. Nodes do not
// need the CA's private key, so it can be kept offline. An Authority is safe for concurrent use.
type Authority struct {
	cluster string
	cert    *x509.Certificate
	Key     crypto.Signer
}

// AuthorityConfig configures NewAuthority. The zero value selects the defaults.
type AuthorityConfig struct {
	Key      KeyType       // default Ed25519
	Lifetime time.Duration // default AuthorityLifetime
}

// NewAuthority creates a CA for the named cluster (cluster.Config.Cluster).
//
// Errors: *codec.NameError, an unknown KeyType, a negative lifetime.
func NewAuthority(cluster string, cfg AuthorityConfig) (*Authority, error) {
	if err := codec.ValidName(cluster); err != nil {
		return nil, err
	}
	key, err := newKey(cfg.Key)
	if err != nil {
		return nil, err
	}
	template, err := newTemplate(cfg.Lifetime, AuthorityLifetime)
	if err != nil {
		return nil, err
	}
	template.Subject = pkix.Name{CommonName: cluster + " nodes"}
	template.URIs = []*url.URL{{Scheme: charter.Scheme, Host: cluster}}
	template.IsCA, template.BasicConstraintsValid, template.MaxPathLenZero = true, true, true
	template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return &Authority{cluster: cluster, cert: cert, Key: key}, err
}

// OpenAuthority loads a CA from ca.crt and ca.key in dir. cluster may be empty if Save wrote the files. It is
// required for a CA from an external PKI, whose certificate does not contain a cluster name.
func OpenAuthority(dir, cluster string) (*Authority, error) {
	certs, err := ReadAuthorities(dir)
	if err != nil {
		return nil, err
	}
	text, err := ReadSecret(dir, FileAuthorityKey)
	if err != nil {
		return nil, err
	}
	key, err := ParseKey(filepath.Join(dir, FileAuthorityKey), text)
	if err != nil {
		return nil, err
	}
	a := &Authority{cert: certs[0], Key: key}
	if !Matches(a.cert, key) {
		return nil, fmt.Errorf("%s is not the key of the first certificate in %s", filepath.Join(dir, FileAuthorityKey), filepath.Join(dir, FileAuthority))
	}
	for _, uri := range a.cert.URIs {
		if uri.Scheme == charter.Scheme {
			a.cluster = uri.Host
		}
	}
	switch {
	case a.cluster == "":
		a.cluster = cluster
	case cluster != "" && cluster != a.cluster:
		return nil, fmt.Errorf("%s belongs to cluster %s, not %s", filepath.Join(dir, FileAuthority), a.cluster, cluster)
	}
	if err := codec.ValidName(a.cluster); err != nil {
		return nil, fmt.Errorf("cannot determine the cluster of %s: %w", filepath.Join(dir, FileAuthority), err)
	}
	return a, nil
}

// Cluster returns the name of the cluster.
func (a *Authority) Cluster() string { return a.cluster }

// Certificate returns the CA certificate, which must not be modified.
func (a *Authority) Certificate() *x509.Certificate { return a.cert }

// Signer returns the CA in the form in which it signs a charter.
func (a *Authority) Signer() charter.Authority {
	return charter.Authority{Cluster: a.cluster, Certificate: a.cert, Key: a.Key, CheckPolicy: policy.Check}
}

// Save writes ca.crt and ca.key to dir, creating dir with mode 0700 if necessary. It never overwrites a file;
// if one exists, the error matches fs.ErrExist.
func (a *Authority) Save(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if _, err := os.Lstat(filepath.Join(dir, FileAuthority)); err == nil {
		return &fs.PathError{Op: "create", Path: filepath.Join(dir, FileAuthority), Err: fs.ErrExist}
	}
	key, err := encodeKey(a.Key)
	if err != nil {
		return err
	}
	if err := create(dir, FileAuthorityKey, 0o600, key); err != nil {
		return err
	}
	return create(dir, FileAuthority, 0o644, EncodePEM(PEMCertificate, a.cert.Raw))
}

// Leaf configures a node's (end-entity) certificate. The zero value selects the defaults.
type Leaf struct {
	Key      KeyType           // default Ed25519
	Lifetime time.Duration     // default LeafLifetime; capped at the CA's own expiry
	Tags     map[string]string // certified tags for policies; values must not contain spaces
}

// Issue creates a key and a certificate for node, and writes them to dir along with ca.crt. It creates dir
// with mode 0700 if necessary.
//
// An existing key pair is replaced by renaming, so a running node loads either the old pair or the new one. An
// existing ca.crt is preserved, because it may contain other CAs. If it does not contain this CA, Issue fails
// without changing anything.
//
// Other errors: *codec.NameError, an invalid tag, a system error.
func (a *Authority) Issue(dir, node string, leaf Leaf) (*x509.Certificate, error) {
	trusted, err := ReadAuthorities(dir)
	isNew := errors.Is(err, fs.ErrNotExist)
	switch {
	case isNew:
	case err != nil:
		return nil, err
	case !slices.ContainsFunc(trusted, a.cert.Equal):
		return nil, fmt.Errorf("%s belongs to another CA; append this CA's certificate to it first", filepath.Join(dir, FileAuthority))
	}
	cert, key, err := a.sign(node, leaf)
	if err != nil {
		return nil, err
	}
	secret, err := encodeKey(key)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	// The key and the certificate are separate files. A node that reads between the two renames sees a mismatch,
	// keeps its current pair, and retries later.
	for _, f := range []struct {
		name string
		mode fs.FileMode
		b    []byte
	}{
		{FileKey, 0o600, secret},
		{FileCertificate, 0o644, EncodePEM(PEMCertificate, cert.Raw)},
		{FileAuthority, 0o644, EncodePEM(PEMCertificate, a.cert.Raw)},
	} {
		if f.name == FileAuthority && !isNew {
			continue
		}
		if err := fsutil.WriteFile(filepath.Join(dir, f.name), f.mode, f.b); err != nil {
			return nil, err
		}
	}
	return cert, nil
}

func (a *Authority) sign(node string, leaf Leaf) (*x509.Certificate, crypto.Signer, error) {
	if err := codec.ValidName(node); err != nil {
		return nil, nil, err
	}
	template, err := newTemplate(leaf.Lifetime, LeafLifetime)
	if err != nil {
		return nil, nil, err
	}
	if template.NotAfter.After(a.cert.NotAfter) {
		template.NotAfter = a.cert.NotAfter
	}
	if !template.NotAfter.After(time.Now()) {
		return nil, nil, fmt.Errorf("the CA certificate expired on %s", a.cert.NotAfter.Format(time.DateOnly))
	}
	template.URIs = []*url.URL{{Scheme: charter.Scheme, Host: a.cluster, Path: "/" + node}}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	for _, key := range slices.Sorted(maps.Keys(leaf.Tags)) {
		if err := charter.ValidTag(key, leaf.Tags[key]); err != nil {
			return nil, nil, err
		}
		template.Subject.OrganizationalUnit = append(template.Subject.OrganizationalUnit, key+"="+leaf.Tags[key])
	}
	key, err := newKey(leaf.Key)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.Key)
	if err != nil {
		return nil, nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return cert, key, err
}

func newTemplate(lifetime, standard time.Duration) (*x509.Certificate, error) {
	if lifetime == 0 {
		lifetime = standard
	}
	if lifetime < 0 {
		return nil, fmt.Errorf("invalid certificate lifetime %v", lifetime)
	}
	now := time.Now()
	serial := new(big.Int).SetUint64(random() >> 1) // only 8 bytes, because it is sent in gossip
	return &x509.Certificate{SerialNumber: serial, NotBefore: now.Add(-backdated), NotAfter: now.Add(lifetime)}, nil
}

func random() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])
}

func newKey(t KeyType) (crypto.Signer, error) {
	switch t {
	case Ed25519, "":
		_, key, err := ed25519.GenerateKey(rand.Reader)
		return key, err
	case P256:
		return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	}
	return nil, fmt.Errorf("%q is neither %s nor %s", t, Ed25519, P256)
}

func encodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return EncodePEM(pemKey, der), err
}
