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

	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/boundedfile"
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
	Tags     map[string]string `json:"tags,omitempty"`
}

type caShowOptions struct{ json bool }

func (o *caShowOptions) Flags(f *command.Flags) {
	f.Config()
	f.JSON(&o.json)
}

func (o *caShowOptions) Run(_ context.Context, c *command.Call) error {
	paths := c.Args
	if len(paths) == 0 {
		paths = []string{defaultAuthority}
	}
	var all []certificate
	for _, path := range paths {
		found, err := readCertificates(path)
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
		left, colour := lifeLeft(cert.Until)
		rows = append(rows, []cell{
			{name, bold}, {cert.Cluster, plain}, {cert.Serial, plain}, {cert.From.Format(time.DateOnly), plain},
			{cert.Until.Format(time.DateOnly), plain}, {left, colour}, {tagText(cert.Tags), plain},
		})
	}
	printTable(c, rows)
	return nil
}

// lifeLeft returns the time left until an expiry, and its colour.
func lifeLeft(until time.Time) (text, colour string) {
	switch left := time.Until(until); {
	case left <= 0:
		return "expired", red
	case left < 2*day:
		return short(left.Round(time.Minute)), red
	case left < 30*day:
		return counted(int(left/day), "day"), yellow
	default:
		return counted(int(left/day), "day"), plain
	}
}

// readCertificates reads a file in PEM, or those of a directory.
func readCertificates(path string) (all []certificate, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, usage("there is nothing to show: %v; name a directory that \"parley ca\" has made, or a file", err)
	}
	files := []string{path}
	if info.IsDir() {
		files = []string{filepath.Join(path, identity.FileCertificate), filepath.Join(path, identity.FileAuthority)}
	}
	for _, file := range files {
		b, err := boundedfile.Read(file, maxPEMFile)
		if err != nil {
			if info.IsDir() && !errors.Is(err, boundedfile.ErrTooLarge) {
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
		return nil, usage("%s has no certificate; \"parley ca issue NAME\" makes one", path)
	}
	return all, nil
}

func describe(file string, cert *x509.Certificate) certificate {
	c := certificate{
		File: file, Kind: "other", Name: cert.Subject.CommonName, Serial: cert.SerialNumber.Text(16),
		From: cert.NotBefore, Until: cert.NotAfter, DaysLeft: int(time.Until(cert.NotAfter) / day),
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
