package identity

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"hash"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/policy"
)

type contents struct {
	cluster      string
	self         *Peer
	chain        tls.Certificate
	leaf         *x509.Certificate
	authorities  []*x509.Certificate
	compact      []byte      // the leaf certificate in compact form
	listed       pki.Revoked // revocations from the revoked file
	policy       *policy.Policy
	policyDigest charter.Digest
	warnings     []Warning

	policyWarnings []Warning // dropped when the published policy replaces the policy file
}

type contentsReader struct {
	contents
	id  *Identity
	sum hash.Hash
}

// readContents parses the files without verifying any certificate. before is the previous result, or zero on the first
// load.
func (id *Identity) readContents(before *contents) (*contentsReader, error) {
	r := &contentsReader{id: id, sum: sha256.New()}
	var err error
	if r.authorities, err = pki.ReadAuthorities(id.dir); err != nil {
		return nil, fileerr.In(pki.FileAuthority, err)
	}
	for _, a := range r.authorities {
		_, _ = r.note(a.Raw, nil)
	}
	if err := r.readCertificate(); err != nil {
		return nil, err
	}
	if err := r.readRevoked(before.listed.Exists()); err != nil {
		return nil, err
	}
	return r, r.readPolicy(before.policy != nil)
}

func (r *contentsReader) note(b []byte, err error) ([]byte, error) {
	fmt.Fprintf(r.sum, "%d ", len(b))
	r.sum.Write(b)
	return b, err
}

func (id *Identity) faultIn(name string, err error) error {
	return fileerr.In(name, fmt.Errorf("%s: %w", filepath.Join(id.dir, name), err))
}

func (r *contentsReader) readCertificate() error {
	dir := r.id.dir
	text, err := r.note(pki.Read(dir, pki.FileCertificate, false))
	if err != nil {
		return err
	}
	secret, err := r.note(pki.ReadSecret(dir, pki.FileKey))
	if err != nil {
		return err
	}
	key, err := pki.ParseKey(filepath.Join(dir, pki.FileKey), secret)
	if err != nil {
		return fileerr.In(pki.FileKey, err)
	}
	r.chain = tls.Certificate{Certificate: pki.Blocks(text, pki.PEMCertificate), PrivateKey: key}
	if len(r.chain.Certificate) == 0 {
		return r.id.faultIn(pki.FileCertificate, pki.NotPEM("certificate", text))
	}
	if r.leaf, err = x509.ParseCertificate(r.chain.Certificate[0]); err != nil {
		return r.id.faultIn(pki.FileCertificate, err)
	}
	r.chain.Leaf = r.leaf
	if !pki.Matches(r.leaf, key) {
		return r.id.faultIn(pki.FileCertificate, fmt.Errorf("the certificate does not match the key in %s; issue a new certificate, which replaces both files", pki.FileKey))
	}
	if r.cluster, r.self, err = PeerOf(r.leaf); err != nil {
		return r.id.faultIn(pki.FileCertificate, err)
	}
	return nil
}

func (r *contentsReader) readRevoked(existed bool) error {
	text, err := r.note(r.id.readList(pki.FileRevoked, existed))
	if err != nil {
		return fileerr.In(pki.FileRevoked, err)
	}
	if text == nil {
		r.warnings = misnamed(r.id.dir, pki.FileRevoked)
		return nil
	}
	listed, warnings, err := fileerr.ParseLines(pki.FileRevoked, text, pki.ParseRevoked)
	if err != nil {
		return r.id.faultIn(pki.FileRevoked, err)
	}
	r.listed, r.warnings = listed, warningsOf(warnings)
	return nil
}

func (r *contentsReader) readPolicy(existed bool) error {
	text, err := r.note(r.id.readList(pki.FilePolicy, existed))
	if err != nil {
		return fileerr.In(pki.FilePolicy, err)
	}
	if text == nil {
		r.warnings = append(r.warnings, misnamed(r.id.dir, pki.FilePolicy)...)
		return nil
	}
	p, warnings, err := policy.Parse(text)
	if err != nil {
		return r.id.faultIn(pki.FilePolicy, err)
	}
	r.policy, r.policyDigest = p, charter.PolicyDigest(text)
	r.policyWarnings = warningsOf(slices.Concat(warnings, p.ExcessWarnings("the policy")))
	return nil
}

// readList reads the revoked or policy file, and returns nil if it does not exist. An empty file or one that has
// disappeared is an error, because a failed copy or an accidental deletion must not lift any restriction.
func (id *Identity) readList(name string, existed bool) ([]byte, error) {
	path := filepath.Join(id.dir, name)
	b, err := pki.Read(id.dir, name, true)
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
