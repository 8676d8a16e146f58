package cli

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

const day = 24 * time.Hour

func caCommand() *command.Command {
	return &command.Command{
		Name: "ca", Category: "Security",
		Summary: "invite, list and revoke nodes",
		Description: `Manages the certificate authority (CA) of a secured cluster, in which every node has a
certificate for mTLS. "parley init" creates the CA, "ca invite" adds a node, and
certificates are renewed automatically.

The CA records its decisions in a signed document, the charter. The commands publish it
through a local agent, --context, or --join HOST, which needs no identity other than the CA.
If a command cannot reach any node, it fails, and its change stays pending until
"parley ca sync". The CA is read from ./ca, or else from where "parley init" created it.
Nodes do not need that directory.

You can also issue certificates manually: "ca init" creates the CA, and "ca issue" creates a
directory for each node's "parley agent --identity". "ca adopt" converts such a cluster to
invitations.`,
		Examples: `
$ parley ca invite host3
$ parley ca list
$ parley ca revoke host3
$ parley ca init --dir manual-ca
$ parley ca issue --ca manual-ca node1 node2`,
		Options: command.New[caOptions],
		Subcommands: []*command.Command{
			caInviteCommand(), caListCommand(), caRevokeCommand(), caWithdrawCommand(), caPolicyCommand(), caIssuerCommand(), caSyncCommand(),
			caReplaceCommand(), caAdoptCommand(),
			{
				Name: "init", Summary: "create a CA and the first gossip key", ArgumentFlag: "cluster",
				Description: `Creates ca.crt, ca.key, gossip.key and the log "issued" in the directory, and never
overwrites a file. If the directory already contains ca.crt and ca.key from your own PKI,
only the gossip key is created.`,
				Examples: `
$ parley ca init
$ parley ca init --cluster shop --dir shop-ca`,
				Options: command.New[caInitOptions],
			},
			caIssueCommand(),
			{
				Name: "show", Summary: "show the names and lifetimes of certificates", Args: "[DIRECTORY|FILE]...", MaxArgs: command.Many,
				Examples: `
$ parley ca show
$ parley ca show node1 node2
$ parley ca show --json node1 | jq .days_left`,
				Options: command.New[caShowOptions],
			},
		},
	}
}

type caOptions struct{}

func (*caOptions) Flags(f *command.Flags) { f.Config() }

func (*caOptions) Run(context.Context, *command.Invocation) error {
	return usage(`missing subcommand; "parley help ca" lists them`)
}

const defaultAuthority = "ca"

const defaultCluster = "parley"

func findAuthority(c *command.Invocation, dir string) string {
	if dir != defaultAuthority || c.Settings()["ca"].From.Given() || hasFile(dir, pki.FileAuthority) {
		return dir
	}
	if own, err := statedir.Authority(); err == nil && hasFile(own, pki.FileAuthority) {
		return own
	}
	if _, err := os.ReadDir(statedir.SystemAuthority); errors.Is(err, fs.ErrPermission) {
		return statedir.SystemAuthority // so that the permission error mentions this directory
	}
	return dir
}

func authorityFlag(f *command.Flags, dir *string) {
	f.String(dir, "ca", "`DIRECTORY` of the CA (default: ./ca if it contains a CA, or else where \"parley init\" created one)").Alias("dir").Default(defaultAuthority)
}

type certificateOptions struct {
	keyType     string
	days        int
	keyTypeFrom command.Source
}

func (o *certificateOptions) keyTypeFlag(f *command.Flags) {
	f.String(&o.keyType, "key-type", "`KIND` of private key: ed25519 or p256").Default(string(pki.Ed25519)).Choices(keyTypes...).Source(&o.keyTypeFrom)
}

var keyTypes = []string{string(pki.Ed25519), string(pki.P256)}

func (o *certificateOptions) read() (kind pki.KeyType, lifetime time.Duration, err error) {
	if o.days < 1 || o.days > 36500 {
		return "", 0, usage("--days is %d; use 1 to 36500", o.days)
	}
	if !slices.Contains(keyTypes, o.keyType) {
		return "", 0, usage("--key-type is %s; use ed25519 or p256", quote(o.keyType))
	}
	return pki.KeyType(o.keyType), time.Duration(o.days) * day, nil
}

type caInitOptions struct {
	certificateOptions
	cluster, dir string
}

func (o *caInitOptions) Flags(f *command.Flags) {
	f.Config()
	f.Cluster(&o.cluster, "`NAME` of the cluster (default: parley)")
	f.String(&o.dir, "dir", "`DIRECTORY` of the new CA").Alias("d", "ca").Default(defaultAuthority)
	o.keyTypeFlag(f)
	f.Int(&o.days, "days", "validity of the CA certificate in `DAYS`").Default(int(pki.AuthorityLifetime / day))
}

func (o *caInitOptions) Run(_ context.Context, c *command.Invocation) error {
	kind, lifetime, err := o.read()
	if err != nil {
		return err
	}
	made, err := makeAuthority(o.dir, o.cluster, pki.AuthorityConfig{Key: kind, Lifetime: lifetime})
	if errors.Is(err, fs.ErrExist) {
		return usage(`%s already contains a CA, which was not replaced; use it with "parley ca issue --ca %s NAME", or create another one with --dir`, o.dir, o.dir)
	}
	if err != nil {
		return err
	}
	c.Notice("%s is the CA of cluster %s; keep it on a machine that runs no node", o.dir, made.Cluster())
	c.Notice("Issue an identity for each node:\n  parley ca issue%s NAME...", caFlag(o.dir))
	return nil
}

func caFlag(dir string) string {
	if dir == defaultAuthority {
		return ""
	}
	return " --ca " + dir
}

// makeAuthority creates a CA and the first gossip key in dir. If dir has a CA from an external PKI, only the gossip
// key is created. The error is fs.ErrExist if dir already has a gossip key.
func makeAuthority(dir, cluster string, cfg pki.AuthorityConfig) (*pki.Authority, error) {
	keys := filepath.Join(dir, pki.FileGossipKeys)
	if _, err := os.Lstat(keys); err == nil {
		return nil, &fs.PathError{Op: "create", Path: keys, Err: fs.ErrExist}
	}
	var a *pki.Authority
	_, err := os.Lstat(filepath.Join(dir, pki.FileAuthority))
	if err == nil {
		if a, err = openAuthority(dir, cluster); err != nil {
			return nil, err
		}
	} else {
		if cluster == "" {
			cluster = defaultCluster
		}
		if a, err = pki.NewAuthority(cluster, cfg); err != nil {
			return nil, usage("--cluster: %v", err)
		}
		if err := saveAuthority(a, dir); err != nil {
			return nil, usage("cannot write the CA: %v", err)
		}
	}
	if err := writeKey(keys); err != nil {
		return nil, usage("cannot write the gossip key: %v", err)
	}
	return a, nil
}

// saveAuthority writes a new CA to dir. It removes partial files on failure, because they would make every retry
// fail.
func saveAuthority(a *pki.Authority, dir string) error {
	isNew := isAbsent(dir, pki.FileAuthorityKey) && isAbsent(dir, pki.FileAuthority)
	err := a.Save(dir)
	if err == nil {
		err = issued.Begin(dir)
	}
	if err != nil && isNew && !errors.Is(err, fs.ErrExist) { // ErrExist means that a concurrent command created the files
		_ = os.Remove(filepath.Join(dir, pki.FileAuthority))
		_ = os.Remove(filepath.Join(dir, pki.FileAuthorityKey))
	}
	return err
}

func isAbsent(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return errors.Is(err, fs.ErrNotExist)
}

func noAuthority(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	return "no CA found in " + dir + "; run this command on the machine that has the CA, or specify its directory or a backup with --ca"
}

func openAuthority(dir, cluster string) (*pki.Authority, error) {
	a, err := pki.OpenAuthority(dir, cluster)
	switch {
	case errors.Is(err, fs.ErrNotExist) && hasFile(dir, pki.FileAuthority):
		return nil, usage("%s does not contain the CA's key, %s; restore it from a backup, or specify the right directory with --ca", dir, pki.FileAuthorityKey)
	case errors.Is(err, fs.ErrNotExist):
		return nil, usage(`%s. To create a new cluster, run "parley init" or "parley ca init --dir %s"`, noAuthority(dir), dir)
	case errors.Is(err, fs.ErrPermission):
		return nil, usage("cannot use the CA: %v; repeat the command as the CA's owner, for example with sudo", err)
	case errors.As(err, new(*codec.NameError)):
		return nil, usage("%v; specify the cluster with --cluster NAME", err)
	case err != nil:
		return nil, usage("cannot use the CA: %v", err)
	}
	return a, nil
}
