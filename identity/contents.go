package identity

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"hash"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/fileerr"
)

type contents struct {
	cluster      string
	self         *Peer
	chain        tls.Certificate
	leaf         *x509.Certificate
	authorities  []*x509.Certificate
	compact      []byte  // the leaf certificate in compact form
	listed       revoked // revocations from the revoked file
	policy       *policy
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
	if r.authorities, err = readAuthorities(id.dir); err != nil {
		return nil, fileerr.In(FileAuthority, err)
	}
	for _, a := range r.authorities {
		_, _ = r.note(a.Raw, nil)
	}
	if err := r.readCertificate(); err != nil {
		return nil, err
	}
	if err := r.readRevoked(before.listed.exists()); err != nil {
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
	text, err := r.note(read(dir, FileCertificate, false))
	if err != nil {
		return err
	}
	secret, err := r.note(readSecret(dir, FileKey))
	if err != nil {
		return err
	}
	key, err := parseKey(filepath.Join(dir, FileKey), secret)
	if err != nil {
		return fileerr.In(FileKey, err)
	}
	r.chain = tls.Certificate{Certificate: blocks(text, pemCertificate), PrivateKey: key}
	if len(r.chain.Certificate) == 0 {
		return r.id.faultIn(FileCertificate, notPEM("certificate", text))
	}
	if r.leaf, err = x509.ParseCertificate(r.chain.Certificate[0]); err != nil {
		return r.id.faultIn(FileCertificate, err)
	}
	r.chain.Leaf = r.leaf
	if !matches(r.leaf, key) {
		return r.id.faultIn(FileCertificate, fmt.Errorf("the certificate does not match the key in %s; issue a new certificate, which replaces both files", FileKey))
	}
	if r.cluster, r.self, err = PeerOf(r.leaf); err != nil {
		return r.id.faultIn(FileCertificate, err)
	}
	return nil
}

func (r *contentsReader) readRevoked(existed bool) error {
	text, err := r.note(r.id.readList(FileRevoked, existed))
	if err != nil {
		return fileerr.In(FileRevoked, err)
	}
	if text == nil {
		r.warnings = misnamed(r.id.dir, FileRevoked)
	} else if r.listed, r.warnings, err = parseLines(FileRevoked, text, parseRevoked); err != nil {
		return r.id.faultIn(FileRevoked, err)
	}
	return nil
}

func (r *contentsReader) readPolicy(existed bool) error {
	text, err := r.note(r.id.readList(FilePolicy, existed))
	if err != nil {
		return fileerr.In(FilePolicy, err)
	}
	if text == nil {
		r.warnings = append(r.warnings, misnamed(r.id.dir, FilePolicy)...)
		return nil
	}
	p, warnings, err := parsePolicyText(text)
	if err != nil {
		return r.id.faultIn(FilePolicy, err)
	}
	r.policy, r.policyDigest = p, charter.PolicyDigest(text)
	r.policyWarnings = slices.Concat(warnings, p.excessWarnings("the policy"))
	return nil
}

func parsePolicyText(text []byte) (*policy, []Warning, error) {
	p, warnings, err := parseLines(FilePolicy, text, func(b []byte) (*policy, error) { return parsePolicy(bytes.NewReader(b)) })
	if err != nil {
		return nil, nil, err
	}
	return p, slices.Concat(warnings, p.warnings), nil
}
