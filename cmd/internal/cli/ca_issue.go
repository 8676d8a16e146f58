package cli

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

func caIssueCommand() *command.Command {
	return &command.Command{
		Name: "issue", Summary: "manually issue or renew node identities", Args: "NAME...", MinArgs: 1, MaxArgs: command.Many,
		Description: `Creates a directory for each NAME with ca.crt, node.crt, node.key and gossip.key, plus the
CA's "policy" and "revoked" files if they exist. Copy the directory only to that node, for
example with "scp -r".

If the directory exists, the certificate and its key are replaced, and missing lines are
added to "revoked". The gossip keys and the policy are kept. A running agent loads the new
certificate within ten seconds.

The CA logs each certificate in its "issued" file. A renewal keeps the previous tags,
lifetime and key type unless flags override them. "--tag none" removes the tags.`,
		Examples: `
$ parley ca issue node1 node2 node3
$ parley ca issue --tag role=admin alice
$ parley ca issue --days 30 --out identities node1`,
		Options: command.New[caIssueOptions],
	}
}

type caIssueOptions struct {
	certificateOptions
	ca, cluster, out string
	tags             []string
	init             bool

	tagsFrom, daysFrom command.Source
}

func (o *caIssueOptions) Flags(f *command.Flags) {
	f.Config()
	authorityFlag(f, &o.ca)
	f.Cluster(&o.cluster, "`NAME` of the cluster, if ca.crt comes from your own PKI and does not specify one")
	f.String(&o.out, "out", "`DIRECTORY` in which to create the node directories").Alias("o").Default(".")
	f.List(&o.tags, "tag", "add a certificate tag, `KEY=VALUE`, which policies can match; repeatable").Source(&o.tagsFrom)
	f.Int(&o.days, "days", "validity of the certificate in `DAYS`").Default(int(pki.LeafLifetime / day)).Source(&o.daysFrom)
	o.keyTypeFlag(f)
	f.Bool(&o.init, "init", "create the CA first if it does not exist")
}

func (o *caIssueOptions) Run(_ context.Context, c *command.Invocation) error {
	kind, lifetime, err := o.read()
	if err != nil {
		return err
	}
	tags, err := parseTags(slices.DeleteFunc(o.tags, func(tag string) bool { return tag == noTags }))
	if err != nil {
		return err
	}
	if o.init {
		switch _, err := makeAuthority(o.ca, o.cluster, pki.AuthorityConfig{Key: kind}); {
		case err == nil:
			c.Notice("created a new CA in %s; keep it on a machine that runs no node", o.ca)
		case !errors.Is(err, fs.ErrExist):
			return err
		}
	}
	o.ca = findAuthority(c, o.ca)
	run := issuing{caIssueOptions: o, call: c}
	if run.authority, err = openAuthority(o.ca, o.cluster); err != nil {
		return err
	}
	if run.record, err = issued.Read(o.ca); err != nil {
		return usage("%v", err)
	}
	if err := run.readCharter(); err != nil {
		return err
	}
	if err := run.checkFirstPolicy(); err != nil {
		return err
	}
	for _, name := range c.Args { // check all before issuing any
		if err := run.check(name); err != nil {
			return err
		}
	}
	for _, name := range c.Args {
		if err := run.issue(name, pki.Leaf{Key: kind, Lifetime: lifetime, Tags: tags}); err != nil {
			return usage("cannot issue an identity for %s: %v", name, err)
		}
	}
	return nil
}

// noTags is the value of --tag that renews a certificate without its tags.
const noTags = "none"

type issuing struct {
	*caIssueOptions
	call      *command.Invocation
	authority *pki.Authority
	record    *issued.Record
	charter   *charter.State // nil if the CA has no charter
}

func (r *issuing) dir(name string) string { return filepath.Join(r.out, name) }

func (r *issuing) check(name string) error {
	if err := codec.ValidName(name); err != nil {
		return usage("%s is not a valid node name: %v", quote(name), err)
	}
	if sameFile(r.ca, r.dir(name)) {
		return usage("%s is the CA's directory; choose another --out", r.dir(name))
	}
	if r.charter != nil {
		return r.checkCharter(name)
	}
	if cert, found := r.replaced(name); found && r.hasSigned(cert) && !r.record.Has(cert.Serial) {
		r.record.Complete = false
	}
	if err := checkNotRevoked(r.ca, r.ca, name, r.record); err != nil {
		return err
	}
	return checkNotRevoked(r.ca, r.dir(name), name, r.record)
}

func (r *issuing) issue(name string, leaf pki.Leaf) error {
	dir := r.dir(name)
	if last, found := r.last(name); found {
		leaf = r.renewal(last, leaf)
	}
	cert, err := r.authority.Issue(dir, name, leaf)
	if err != nil {
		return err
	}
	r.warnUnrecorded(name, issued.Add(r.ca, cert))
	if err := r.writeClusterFiles(dir); err != nil {
		return err
	}
	if err := checkIdentity(r.call, dir); err != nil {
		return err
	}
	until := cert.NotAfter.Format(time.DateOnly)
	r.call.Notice("%s is the identity of %s until %s: parley agent --identity %s", dir, name, until, dir)
	if r.expiresWithCA(cert) {
		r.call.Notice("warning: the CA expires on %s, and no certificate is valid beyond that date; replace the CA before then", until)
	}
	return nil
}

// warnUnrecorded warns of a failure to log a certificate. The failure is not fatal, so that a CA on a read-only medium
// can still issue certificates.
func (r *issuing) warnUnrecorded(name string, err error) {
	if err != nil {
		r.call.Notice("warning: the CA cannot log the certificate of %s: %v; if it is stolen, revoke node:%[1]s and never reuse the name", name, err)
	}
}

func (r *issuing) expiresWithCA(cert *x509.Certificate) bool {
	return cert.NotAfter.Equal(r.authority.Certificate().NotAfter)
}

func (r *issuing) hasSigned(cert issued.Certificate) bool {
	return cert.X509.CheckSignatureFrom(r.authority.Certificate()) == nil
}

func (r *issuing) replaced(name string) (cert issued.Certificate, found bool) {
	text, err := readIdentityFile(filepath.Join(r.dir(name), pki.FileCertificate))
	block, _ := pem.Decode([]byte(strings.TrimPrefix(string(text), "\ufeff")))
	if err != nil || block == nil {
		return cert, false
	}
	cert, err = issued.Parse(block.Bytes)
	return cert, err == nil && cert.Name == name
}

// last returns the latest certificate for name. It uses and logs a certificate from the node's directory only if this
// CA signed it, because a node could otherwise choose its own tags.
func (r *issuing) last(name string) (last issued.Certificate, found bool) {
	last, found = r.record.Latest(name)
	switch cert, exists := r.replaced(name); {
	case !exists || r.record.Has(cert.Serial):
	case r.hasSigned(cert):
		r.warnUnrecorded(name, issued.AddMissed(r.ca, cert.X509))
		if !found || !cert.X509.NotBefore.Before(last.X509.NotBefore) {
			return cert, true
		}
	case !found && len(cert.Tags) > 0 && !r.tagsFrom.Given():
		r.call.Notice("warning: %s had the tags %s from another CA; to keep them, repeat the command with --tag", name, tagText(cert.Tags))
	}
	return last, found
}

func (r *issuing) renewal(last issued.Certificate, leaf pki.Leaf) pki.Leaf {
	switch had, gets := tagText(last.Tags), tagText(leaf.Tags); {
	case len(last.Tags) == 0:
	case !r.tagsFrom.Given():
		leaf.Tags = last.Tags
		r.call.Notice("%s keeps its tags: %s", last.Name, had)
	case had != gets:
		r.call.Notice("--tag replaces the tags of %s, which were %s", last.Name, had)
	}
	if !r.daysFrom.Given() {
		lasted := max(day, last.X509.NotAfter.Sub(last.X509.NotBefore).Round(day))
		if r.expiresWithCA(last.X509) {
			lasted += day // the CA's expiry cut the lifetime short, so round up
		}
		leaf.Lifetime = lasted
	}
	if !r.keyTypeFrom.Given() && last.X509.PublicKeyAlgorithm == x509.ECDSA {
		leaf.Key = pki.P256
	}
	return leaf
}

func checkIdentity(c *command.Invocation, dir string) error {
	id, err := identity.Load(dir)
	if err != nil {
		return err
	}
	for _, w := range id.Warnings() {
		c.Notice("warning: %s: %s", dir, w)
	}
	return nil
}

func sameFile(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}

func (r *issuing) readCharter() error {
	path := filepath.Join(r.ca, charter.FileSigned)
	signed, err := fsutil.ReadRegular(path, charter.MaxBundle)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	editor := charter.NewEditor(r.authority.Signer())
	if err == nil {
		err = editor.Merge(signed)
	}
	switch {
	case errors.Is(err, charter.ErrReplaced):
		return usage("the CA in %s was replaced, so nodes reject its certificates; specify its successor with --ca", r.ca)
	case err != nil:
		return usage(`cannot use %s: %v; restore it from a backup, or delete it and run "parley ca sync"`, path, err)
	case !editor.State().Exists():
		return usage(`%s is empty; fetch the cluster's copy with "parley ca sync"`, path)
	}
	r.charter = editor.State()
	return nil
}

func (r *issuing) checkCharter(name string) error {
	if r.charter.Charter().Revoked[name] != 0 {
		return usage("%s has been revoked, and only an invitation can readmit that name: parley ca invite%s %[1]s", name, caFlag(r.ca))
	}
	for _, e := range r.charter.List(time.Now()) {
		if e.Name == name && (e.Condition == charter.Admitted || e.Condition == charter.Invited) {
			r.call.Notice("warning: %s is %s. That identity stays valid and is renewed automatically, unlike the new one; "+
				"to replace it, run \"parley ca revoke%s %[1]s\" and \"parley ca invite%[3]s %[1]s\"", name, e.Condition, caFlag(r.ca))
		}
	}
	return nil
}

// writeClusterFiles adds the cluster-wide files to an identity directory. With a charter it writes only the charter,
// because separate copies of the policy, revocations and gossip key would go stale.
func (r *issuing) writeClusterFiles(dir string) error {
	if r.charter == nil {
		return copyClusterFiles(r.call, r.ca, dir)
	}
	// A CA that fetched its charter from the cluster lacks the gossip key. The node gets the real key when it joins,
	// but needs a placeholder to start.
	if r.charter.LacksGossipKey() && isAbsent(dir, pki.FileGossipKeys) {
		if err := writeKey(filepath.Join(dir, pki.FileGossipKeys)); err != nil {
			return err
		}
	}
	return fsutil.WriteFile(filepath.Join(dir, charter.FileSigned), 0o600, r.charter.MissingFrom(nil).Encode())
}
