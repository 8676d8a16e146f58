// Package issued records the certificates that "parley ca issue" creates, so that packages cli and authority can list
// them and revoke them by serial number.
//
// The record is the file "issued" in the CA directory, which contains PEM certificates, oldest first. It is
// append-only, so concurrent commands cannot lose entries.
package issued

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const File = "issued"

const (
	maxFile = 256 * fsutil.MiB // about 400,000 certificates

	markStart = "# This record began with its authority."
	markGap   = "# The authority has also issued certificates elsewhere."
	pemBegin  = "-----BEGIN "
	pemEnd    = "-----END "
)

type Certificate struct {
	*identity.Peer
	X509 *x509.Certificate
}

type Record struct {
	// Complete is set if the record was started together with the CA and has no known gaps. It may still lack
	// certificates that another copy of the directory issued.
	Complete bool

	byName map[string][]Certificate
}

func Begin(dir string) error {
	return fsutil.WriteFile(filepath.Join(dir, File), 0o644, []byte(markStart+"\n"))
}

func Add(dir string, cert *x509.Certificate) error { return appendTo(dir, encode(cert)) }

// AddMissed records a certificate of this CA that the record lacked, and marks the record as incomplete.
func AddMissed(dir string, cert *x509.Certificate) error {
	return appendTo(dir, markGap+"\n"+encode(cert))
}

func encode(cert *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}))
}

func appendTo(dir, text string) error {
	f, err := os.OpenFile(filepath.Join(dir, File), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString("\n" + text) // the previous write may have stopped in the middle of a line
	return errors.Join(err, f.Sync(), f.Close())
}

// Read returns the record in a CA directory. A missing or damaged record is not Complete.
func Read(dir string) (*Record, error) {
	text, err := fsutil.ReadRegular(filepath.Join(dir, File), maxFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the CA's log of issued certificates: %w", err)
	}
	return parse(text), nil
}

func parse(text []byte) *Record {
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	r := &Record{byName: make(map[string][]Certificate)}
	unread := max(bytes.Count(text, []byte(pemBegin)), bytes.Count(text, []byte(pemEnd)))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := Parse(block.Bytes); err == nil {
			r.byName[cert.Name] = append(r.byName[cert.Name], cert)
			unread--
		}
	}
	r.Complete = unread == 0 && bytes.HasPrefix(text, []byte(markStart)) && !bytes.Contains(text, []byte(markGap))
	return r
}

// Parse reads a node's certificate in DER, without verifying it.
func Parse(der []byte) (Certificate, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return Certificate{}, err
	}
	_, peer, err := identity.PeerOf(cert)
	return Certificate{peer, cert}, err
}

func (r *Record) Names() []string { return slices.Sorted(maps.Keys(r.byName)) }

// Of returns the certificates for a name, in the order in which they were recorded.
func (r *Record) Of(name string) []Certificate { return r.byName[name] }

func (r *Record) Latest(name string) (cert Certificate, found bool) {
	all := r.byName[name]
	if len(all) == 0 {
		return Certificate{}, false
	}
	return all[len(all)-1], true
}

// Has reports whether the record has a certificate with the given serial number, formatted as in identity.Peer.
func (r *Record) Has(serial string) bool {
	for _, all := range r.byName {
		if slices.ContainsFunc(all, func(c Certificate) bool { return c.Serial == serial }) {
			return true
		}
	}
	return false
}
