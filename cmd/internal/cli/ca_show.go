package cli

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/expiry"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// certificate is the JSON record of "ca show".
type certificate struct {
	File     string            `json:"file"`
	Kind     string            `json:"kind"` // authority, node, other
	Name     string            `json:"name"`
	Cluster  string            `json:"cluster,omitempty"`
	Serial   string            `json:"serial"`
	From     time.Time         `json:"from"`
	Until    time.Time         `json:"until"`
	DaysLeft int               `json:"days_left"` // negative when it has expired
	Renews   bool              `json:"renews,omitempty"`
	Tags     map[string]string `json:"tags,omitempty"`
}

type caShowOptions struct{ json bool }

func (o *caShowOptions) Flags(f *command.Flags) {
	f.Config()
	f.JSON(&o.json)
}

func (o *caShowOptions) Run(_ context.Context, c *command.Invocation) error {
	paths := c.Args
	if len(paths) == 0 {
		paths = []string{findAuthority(c, defaultAuthority)}
	}
	var all []certificate
	for _, path := range paths {
		found, err := certificatesAt(c, path)
		if err != nil {
			return err
		}
		all = append(all, found...)
	}
	if o.json {
		return printEach(c, all)
	}
	rows := [][]cell{{{"NAME", faint}, {"CLUSTER", faint}, {"SERIAL", faint}, {"FROM", faint}, {"UNTIL", faint}, {"LEFT", faint}, {"TAGS", faint}}}
	for _, cert := range all {
		name := cert.Name
		if cert.Kind != "node" {
			name = "(" + cert.Kind + ") " + name
		}
		from := cert.From.Format(time.DateOnly)
		left, colour := lifeLeft(cert.From, cert.Until)
		if cert.Renews {
			from, left, colour = "-", left+", renews itself", plain
		}
		rows = append(rows, []cell{
			{name, bold}, {cert.Cluster, plain}, {cert.Serial, plain}, {from, plain},
			{cert.Until.Format(time.DateOnly), plain}, {left, colour}, {tagText(cert.Tags), plain},
		})
	}
	printTable(c, rows)
	return nil
}

func lifeLeft(from, until time.Time) (text, colour string) {
	switch expiry.Of(from, until, time.Now()) {
	case expiry.Expired:
		return "expired", red
	case expiry.Imminent:
		colour = red
	case expiry.Due, expiry.Near:
		colour = yellow
	default:
		colour = plain
	}
	left := time.Until(until)
	if left < 2*day {
		return short(left.Round(time.Minute)), colour
	}
	return counted(int(left/day), "day"), colour
}

// renewedIn returns the renewed certificate that supersedes node.crt in an identity directory, or nil.
func renewedIn(dir string) *x509.Certificate {
	loaded, _, err := trust.LoadUnchecked(dir)
	if err != nil || friend.Of(loaded).Charter.NodeCert() == nil {
		return nil
	}
	return loaded.Certificate()
}

// certificatesAt is like readCertificates, but for an identity directory it reports the certificate in use, which may
// be newer than node.crt.
func certificatesAt(c *command.Invocation, path string) ([]certificate, error) {
	all, err := readCertificates(path)
	if err != nil || all[0].Kind != "node" {
		return all, err
	}
	if cert := renewedIn(path); cert != nil {
		all[0] = describe(filepath.Join(path, charter.FileTrust), cert)
	} else if all[0].Renews {
		c.Notice(`%s is not rewritten on renewal; "parley info" shows the certificate in use`, all[0].File)
	}
	return all, nil
}

func readCertificates(path string) (all []certificate, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, usage(`nothing to show: %v; specify a certificate file, or a directory created by "parley ca"`, err)
	}
	files := []string{path}
	if info.IsDir() {
		files = []string{filepath.Join(path, pki.FileCertificate), filepath.Join(path, pki.FileAuthority)}
	}
	for _, file := range files {
		b, err := fsutil.Read(file, maxPEMFile)
		if err != nil {
			if info.IsDir() && !errors.Is(err, fsutil.ErrTooLarge) {
				continue
			}
			return nil, usage("%v", err)
		}
		b = bytes.TrimPrefix(b, []byte("\ufeff"))
		for {
			var block *pem.Block
			if block, b = pem.Decode(b); block == nil {
				break
			}
			if block.Type != "CERTIFICATE" {
				continue
			}
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, usage("%s: %v", file, err)
			}
			all = append(all, describe(file, cert))
		}
	}
	if len(all) == 0 {
		return nil, usage(`%s contains no certificate; create one with "parley ca issue NAME"`, path)
	}
	return all, nil
}

func describe(file string, cert *x509.Certificate) certificate {
	c := certificate{
		File: file, Kind: "other", Name: cert.Subject.CommonName, Serial: cert.SerialNumber.Text(16),
		From: cert.NotBefore, Until: cert.NotAfter, DaysLeft: int(time.Until(cert.NotAfter) / day), Renews: charter.IsNodeCert(cert),
	}
	if cluster, peer, err := identity.PeerOf(cert); err == nil {
		c.Kind, c.Name, c.Cluster, c.Tags = "node", peer.Name, cluster, peer.Tags
	}
	if cert.IsCA {
		c.Kind = "authority"
		for _, uri := range cert.URIs {
			c.Cluster = uri.Host
		}
	}
	return c
}
