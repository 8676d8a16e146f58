package identity

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// A certificate that is sent in gossip must be small, so it has a compact form: DEFLATE (RFC 1951) with the CA's
// certificate as the dictionary. Every verifier already has that certificate, and it contains many of the same fields,
// so 350 bytes shrink to about 200. The compact form starts with four bytes of the CA certificate's hash, which
// identify the dictionary.
const (
	issuerBytes = 4
	maxCompact  = maxLeaf + 64 // size limit of the compact form, even if it does not compress
	maxLeaf     = 4 << 10      // size limit of a DER certificate
)

var (
	errIssuer    = errors.New("the issuing certificate must be listed directly in ca.crt")
	errLargeLeaf = fmt.Errorf("its certificate is larger than %d bytes", maxLeaf)
	errCompact   = errors.New("no certificate found")
)

func issuerID(cert *x509.Certificate) []byte {
	sum := sha256.Sum256(cert.Raw)
	return sum[:issuerBytes]
}

func (s *state) pack() ([]byte, error) {
	if nodeCert, err := charter.NodeCertOf(s.leaf); err == nil {
		return packNodeCert(nodeCert), nil
	}
	var issuer *x509.Certificate
	for _, a := range slices.Concat(s.authorities, s.retired) {
		if s.leaf.CheckSignatureFrom(a) == nil {
			issuer = a
			break
		}
	}
	if issuer == nil {
		return nil, errIssuer
	}
	b := bytes.NewBuffer(bytes.Clone(issuerID(issuer)))
	w, err := flate.NewWriterDict(b, flate.BestCompression, issuer.Raw)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(s.leaf.Raw)
	if err = errors.Join(err, w.Close()); err != nil {
		return nil, err
	}
	if b.Len() > maxCompact || len(s.leaf.Raw) > maxLeaf {
		return nil, fmt.Errorf("it is %d bytes, the limit is %d", len(s.leaf.Raw), maxLeaf)
	}
	return b.Bytes(), nil
}

// unpack decompresses and verifies a certificate. Verification results are cached by the DER encoding. The compact form
// would be a poor key, because it is unsigned and a forwarding node can vary it in thousands of ways.
func (id *Identity) unpack(s *state, compact []byte) (checked, error) {
	sum := sha256.Sum256(compact)
	if f, ok := id.unpacked.Get(sum, cacheSize); ok {
		if der, ok := id.certificates.Get(f, cacheSize); ok {
			return id.verifyDER(s, der)
		}
	}
	der, err := id.decompress(s, compact)
	if err != nil {
		return checked{}, &PeerError{Err: err}
	}
	c, err := id.verifyDER(s, der)
	if err == nil {
		id.unpacked.Put(sum, sha256.Sum256(der), cacheSize)
	}
	return c, err
}

func (id *Identity) decompress(s *state, compact []byte) ([]byte, error) {
	if len(compact) <= issuerBytes || len(compact) > maxCompact {
		return nil, errCompact
	}
	for _, a := range slices.Concat(s.authorities, s.retired) {
		if !bytes.Equal(issuerID(a), compact[:issuerBytes]) {
			continue
		}
		in := bytes.NewReader(compact[issuerBytes:])
		r, _ := id.unpackers.Get().(io.ReadCloser)
		if r == nil {
			r = flate.NewReaderDict(in, a.Raw)
		} else if err := r.(flate.Resetter).Reset(in, a.Raw); err != nil {
			return nil, err
		}
		defer id.unpackers.Put(r)
		der, err := io.ReadAll(io.LimitReader(r, maxLeaf+1))
		switch {
		case err != nil:
			return nil, fmt.Errorf("%w: %w", errCompact, err)
		case len(der) > maxLeaf:
			return nil, errLargeLeaf
		case in.Len() > 0:
			return nil, fmt.Errorf("%w: %d trailing bytes", errCompact, in.Len())
		}
		return der, nil
	}
	return unpackNodeCert(s.cluster, compact)
}
