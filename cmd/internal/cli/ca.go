package cli

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/issued"
	"github.com/parley-mesh/parley/cmd/internal/statedir"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
)

const day = 24 * time.Hour

func caCommand() *command.Command {
	return &command.Command{
		Name: "ca", Category: "Security",
		Summary: "invite, list and revoke nodes",
		Description: `In a secured cluster each node has a certificate with its name. "parley init" makes the
cluster's authority, "ca invite" adds a node, and certificates renew themselves.

The CA's decisions form one signed document, the charter. The commands publish it through
a local agent, with --context, or with --join HOST, which needs no identity besides the CA.
If a command reaches no node it fails, and its change stays pending until "parley ca sync".
The commands use the CA in ./ca, or else that of "parley init". No node needs that directory.

Certificates can also be issued manually: "ca init" creates the CA, and "ca issue" a directory
for each node, for "parley agent --identity". "ca adopt" gives such a cluster a charter.`,
		Examples: `
$ parley ca init --cluster shop
$ parley ca issue node1 node2 node3
$ parley agent --identity node3 --bind 0.0.0.0:7946  # until Ctrl-C
$ parley ca show node3`,
		Options: command.New[caOptions],
		Subcommands: []*command.Command{
			caInviteCommand(), caListCommand(), caRevokeCommand(), caWithdrawCommand(), caPolicyCommand(), caIssuerCommand(), caSyncCommand(),
			caReplaceCommand(), caAdoptCommand(),
			{
				Name: "init", Summary: "make an authority and the first gossip key", ArgumentFlag: "cluster",
				Description: `The directory gets ca.crt, ca.key, gossip.key and the record "issued". No file is replaced.
If the directory holds ca.crt and ca.key of your own PKI, only the gossip key is made.`,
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
	return usage("what of the authority? \"parley help ca\" lists what there is")
}

// defaultAuthority is the default directory of the authority.
const defaultAuthority = "ca"

// defaultCluster is the name of a new authority's cluster.
const defaultCluster = "parley"

// findAuthority returns dir, unless that is only the default and has no authority, while "parley init" has made one.
func findAuthority(c *command.Invocation, dir string) string {
	if dir != defaultAuthority || c.Settings()["ca"].From.Given() || hasFile(dir, identity.FileAuthority) {
		return dir
	}
	if own, err := statedir.Authority(); err == nil && hasFile(own, identity.FileAuthority) {
		return own
	}
	if _, err := os.ReadDir(statedir.SystemAuthority); errors.Is(err, fs.ErrPermission) {
		return statedir.SystemAuthority // so that the error names it
	}
	return dir
}

// authorityFlag declares --ca.
func authorityFlag(f *command.Flags, dir *string) {
	f.String(dir, "ca", "`DIRECTORY` of the authority").Alias("dir").Default(defaultAuthority)
}

// certificateOptions describe a new certificate.
type certificateOptions struct {
	keyType     string
	days        int
	keyTypeFrom command.Source
}

func (o *certificateOptions) keyTypeFlag(f *command.Flags) {
	f.String(&o.keyType, "key-type", "`KIND` of private key: ed25519 or p256").Default(string(identity.Ed25519)).Choices(keyTypes...).Source(&o.keyTypeFrom)
}

var keyTypes = []string{string(identity.Ed25519), string(identity.P256)}

// read checks --key-type and --days.
func (o *certificateOptions) read() (kind identity.KeyType, lifetime time.Duration, err error) {
	if o.days < 1 || o.days > 36500 {
		return "", 0, usage("--days is %d; it can be 1 to 36500", o.days)
	}
	if !slices.Contains(keyTypes, o.keyType) {
		return "", 0, usage("--key-type is %s; it can be ed25519 or p256", quote(o.keyType))
	}
	return identity.KeyType(o.keyType), time.Duration(o.days) * day, nil
}

type caInitOptions struct {
	certificateOptions
	cluster, dir string
}

func (o *caInitOptions) Flags(f *command.Flags) {
	f.Config()
	f.Cluster(&o.cluster, "`NAME` of the cluster (default: parley)")
	f.String(&o.dir, "dir", "`DIRECTORY` of the new authority").Alias("d", "ca").Default(defaultAuthority)
	o.keyTypeFlag(f)
	f.Int(&o.days, "days", "how many `DAYS` the authority's certificate lasts").Default(int(identity.AuthorityLifetime / day))
}

func (o *caInitOptions) Run(_ context.Context, c *command.Invocation) error {
	kind, lifetime, err := o.read()
	if err != nil {
		return err
	}
	made, err := makeAuthority(o.dir, o.cluster, identity.AuthorityConfig{Key: kind, Lifetime: lifetime})
	if errors.Is(err, fs.ErrExist) {
		return usage("%s has an authority already, and it is not replaced; \"parley ca issue --ca %s NAME\" uses it, and --dir makes another one elsewhere", o.dir, o.dir)
	}
	if err != nil {
		return err
	}
	c.Say("%s is the authority of cluster %s; keep it where no node runs", o.dir, made.Cluster())
	c.Say("An identity for each node:\n  parley ca issue%s NAME...", caFlag(o.dir))
	return nil
}

// caFlag returns the --ca flag for dir, or nothing for the default.
func caFlag(dir string) string {
	if dir == defaultAuthority {
		return ""
	}
	return " --ca " + dir
}

// makeAuthority makes an authority in dir, and the first gossip key. It adopts another
// PKI's authority that has no gossip key yet, and returns fs.ErrExist for any other.
func makeAuthority(dir, cluster string, cfg identity.AuthorityConfig) (*identity.Authority, error) {
	keys := filepath.Join(dir, identity.FileGossipKeys)
	if _, err := os.Lstat(keys); err == nil {
		return nil, &fs.PathError{Op: "create", Path: keys, Err: fs.ErrExist}
	}
	var a *identity.Authority
	_, err := os.Lstat(filepath.Join(dir, identity.FileAuthority))
	if err == nil {
		if a, err = openAuthority(dir, cluster); err != nil {
			return nil, err
		}
	} else {
		if cluster == "" {
			cluster = defaultCluster
		}
		if a, err = identity.NewAuthority(cluster, cfg); err != nil {
			return nil, usage("--cluster: %v", err)
		}
		if err := saveAuthority(a, dir); err != nil {
			return nil, usage("the authority could not be written: %v", err)
		}
	}
	if err := writeKey(keys); err != nil {
		return nil, usage("the gossip key could not be written: %v", err)
	}
	return a, nil
}

// saveAuthority leaves no part of a new authority after a failure, since that would fail each later attempt.
func saveAuthority(a *identity.Authority, dir string) error {
	isNew := isAbsent(dir, identity.FileAuthorityKey) && isAbsent(dir, identity.FileAuthority)
	err := a.Save(dir)
	if err == nil {
		err = issued.Begin(dir)
	}
	if err != nil && isNew && !errors.Is(err, fs.ErrExist) { // or another command has made them
		_ = os.Remove(filepath.Join(dir, identity.FileAuthority))
		_ = os.Remove(filepath.Join(dir, identity.FileAuthorityKey))
	}
	return err
}

func isAbsent(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return errors.Is(err, fs.ErrNotExist)
}

// openAuthority opens the authority in dir. Its errors name the next step.
func openAuthority(dir, cluster string) (*identity.Authority, error) {
	a, err := identity.OpenAuthority(dir, cluster)
	switch {
	case errors.Is(err, fs.ErrNotExist) && hasFile(dir, identity.FileAuthority):
		return nil, usage("%s lacks the authority's key, %s; restore that from a backup, or name the directory that has it with --ca", dir, identity.FileAuthorityKey)
	case errors.Is(err, fs.ErrNotExist):
		return nil, usage("there is no authority in %s: %v; name its directory or a backup with --ca; for a new cluster, run \"parley init\" or \"parley ca init --dir %s\"", dir, err, dir)
	case errors.Is(err, fs.ErrPermission):
		return nil, usage("the authority cannot be used: %v; repeat the command as its owner, such as with sudo", err)
	case errors.As(err, new(*codec.NameError)):
		return nil, usage("%v; name the cluster with --cluster NAME", err)
	case err != nil:
		return nil, usage("the authority cannot be used: %v", err)
	}
	return a, nil
}
