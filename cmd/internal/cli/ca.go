package cli

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/urfave/cli/v2"
)

const day = 24 * time.Hour

func (p *program) caCommand() *cli.Command {
	dir := func() cli.Flag { return text("ca", "dir", "`DIRECTORY` of the authority", "ca") }
	named := func() cli.Flag {
		return text("cluster", "", "`NAME` of the cluster, if ca.crt comes from your own PKI and names none", "")
	}
	return &cli.Command{
		Name: "ca", Category: "Security",
		Usage: "issue and revoke the certificates of nodes",
		Description: `In a secured cluster each node has a certificate with its name, signed by the
cluster's authority. "ca init" makes the authority, and "ca issue" a directory for
each node, for "parley agent --identity". Nodes never need the authority's directory:
keep it on a machine that runs none.`,
		CustomHelpTemplate: `
$ parley ca init --cluster shop
$ parley ca issue node1 node2 node3
$ parley agent --identity node3 --bind 0.0.0.0:7946  # until Ctrl-C
$ parley ca show node3`,
		Flags: configFlags(),
		Action: p.verb("ca", 0, 0, func(*call) error {
			return usage("what of the authority? \"parley help ca\" lists what there is")
		}),
		Subcommands: []*cli.Command{
			{
				Name: "init", Usage: "make an authority and the first gossip key",
				Description: `The directory gets ca.crt, ca.key and gossip.key. No file is replaced.
If the directory holds ca.crt and ca.key of your own PKI, only the gossip key is made.`,
				CustomHelpTemplate: `
$ parley ca init
$ parley ca init --cluster shop --dir shop-ca`,
				Flags: append(configFlags(),
					text("cluster", "", "`NAME` of the cluster (default: parley)", ""),
					withAliases(text("dir", "d", "`DIRECTORY` of the new authority", "ca"), "ca"),
					keyTypeFlag(),
					integer("days", "", "how many `DAYS` the authority's certificate lasts", int(identity.AuthorityLifetime/day))),
				Action: p.verb("ca", 0, 0, (*call).caInit),
			},
			{
				Name: "issue", Usage: "make or renew the identities of nodes", ArgsUsage: "NAME...",
				Description: `Each NAME gets a directory with ca.crt, node.crt, node.key and gossip.key, and the
files "policy" and "revoked" if the authority's directory has them. Copy it only to that
node, for example with "scp -r".

In an existing directory the certificate and its key are replaced, and missing lines are
added to "revoked". The gossip keys and the policy stay. A running agent loads the new
certificate within ten seconds.`,
				CustomHelpTemplate: `
$ parley ca issue node1 node2 node3
$ parley ca issue --tag role=admin alice
$ parley ca issue --days 30 --out identities node1`,
				Flags: append(configFlags(), dir(), named(),
					text("out", "o", "`DIRECTORY` in which to make the nodes' directories", "."),
					list("tag", "", "a `KEY=VALUE` that the certificate proves, for policies; repeatable"),
					integer("days", "", "how many `DAYS` the certificate lasts", int(identity.LeafLifetime/day)),
					keyTypeFlag(),
					boolean("init", "", "make the authority first, if there is none")),
				Action: p.verb("ca", 1, -1, (*call).caIssue),
			},
			{
				Name: "revoke", Usage: "revoke a node's name or one certificate", ArgsUsage: "NAME|serial:SERIAL...",
				Description: `A revoked NAME is rejected with any certificate. If only a key was stolen, revoke the
serial that "parley ca show" prints and issue a new certificate.

The entry goes into the file "revoked" in the authority's directory. It takes effect
at each node that gets a copy of that file.`,
				CustomHelpTemplate: `
$ parley ca revoke node7
$ parley ca revoke serial:4f2ac10b93d5e677`,
				Flags:  append(configFlags(), dir()),
				Action: p.verb("ca", 1, -1, (*call).caRevoke),
			},
			{
				Name: "show", Usage: "show the names and lifetimes of certificates", ArgsUsage: "[DIRECTORY|FILE]...",
				CustomHelpTemplate: `
$ parley ca show
$ parley ca show node1 node2
$ parley ca show --json node1 | jq .days_left`,
				Flags:  append(configFlags(), jsonFlag()),
				Action: p.verb("ca", 0, -1, (*call).caShow),
			},
		},
	}
}

func keyTypeFlag() cli.Flag {
	return text("key-type", "", "`KIND` of private key: ed25519 or p256", string(identity.Ed25519))
}

// keyType reads --key-type.
func (c *call) keyType() (identity.KeyType, error) {
	switch t := identity.KeyType(c.String("key-type")); t {
	case identity.Ed25519, identity.P256:
		return t, nil
	}
	return "", usage("--key-type is %s; it can be ed25519 or p256", quote(c.String("key-type")))
}

// lifetime reads --days.
func (c *call) lifetime() (time.Duration, error) {
	if n := c.Int("days"); n >= 1 && n <= 36500 {
		return time.Duration(n) * day, nil
	}
	return 0, usage("--days is %d; it can be 1 to 36500", c.Int("days"))
}

func (c *call) caInit() error {
	lifetime, err := c.lifetime()
	if err != nil {
		return err
	}
	kind, err := c.keyType()
	if err != nil {
		return err
	}
	dir := c.String("dir")
	made, err := makeAuthority(dir, c.String("cluster"), identity.AuthorityConfig{Key: kind, Lifetime: lifetime})
	if errors.Is(err, fs.ErrExist) {
		return usage("%s has an authority already, and it is not replaced; \"parley ca issue --ca %s NAME\" uses it, and --dir makes another one elsewhere", dir, dir)
	}
	if err != nil {
		return err
	}
	c.say("%s is the authority of cluster %s; keep it where no node runs", dir, made.Cluster())
	c.say("An identity for each node:\n  parley ca issue%s NAME...", c.caFlag(dir))
	return nil
}

// caFlag returns the --ca flag for dir, or nothing for the default.
func (c *call) caFlag(dir string) string {
	if dir == "ca" {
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
			cluster = "parley"
		}
		if a, err = identity.NewAuthority(cluster, cfg); err != nil {
			return nil, usage("--cluster: %v", err)
		}
		if err := a.Save(dir); err != nil {
			return nil, usage("the authority could not be written: %v", err)
		}
	}
	if err := writeKey(keys); err != nil {
		return nil, usage("the gossip key could not be written: %v", err)
	}
	return a, nil
}

// openAuthority opens the authority in dir. Its errors name the next step.
func openAuthority(dir, cluster string) (*identity.Authority, error) {
	a, err := identity.OpenAuthority(dir, cluster)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, usage("there is no authority in %s: %v; \"parley ca init --dir %s\" makes one, and --ca says where another one is", dir, err, dir)
	case errors.As(err, new(*codec.NameError)):
		return nil, usage("%v; name the cluster with --cluster NAME", err)
	case err != nil:
		return nil, usage("the authority cannot be used: %v", err)
	}
	return a, nil
}

func (c *call) caIssue() error {
	lifetime, err := c.lifetime()
	if err != nil {
		return err
	}
	kind, err := c.keyType()
	if err != nil {
		return err
	}
	tags, err := parseTags(c.StringSlice("tag"))
	if err != nil {
		return err
	}
	ca, out, cluster := c.String("ca"), c.String("out"), c.String("cluster")
	if c.Bool("init") {
		switch _, err := makeAuthority(ca, cluster, identity.AuthorityConfig{Key: kind}); {
		case err == nil:
			c.say("%s is a new authority; keep it where no node runs", ca)
		case !errors.Is(err, fs.ErrExist):
			return err
		}
	}
	authority, err := openAuthority(ca, cluster)
	if err != nil {
		return err
	}
	for _, name := range c.Args().Slice() { // check all before issuing any
		if err := codec.ValidName(name); err != nil {
			return usage("%s cannot name a node: %v", quote(name), err)
		}
		if sameFile(ca, filepath.Join(out, name)) {
			return usage("%s is the authority's own directory; choose another --out", filepath.Join(out, name))
		}
		for _, dir := range []string{ca, filepath.Join(out, name)} {
			file := filepath.Join(dir, identity.FileRevoked)
			b, err := readIdentityFile(file)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return usage("%v", err)
			}
			if revokedIn(b)["node:"+name] {
				return usage("%s is revoked; delete the line \"node:%s\" in %s, or choose another name", name, name, file)
			}
		}
	}
	for _, name := range c.Args().Slice() {
		dir := filepath.Join(out, name)
		cert, err := authority.Issue(dir, name, identity.Leaf{Key: kind, Lifetime: lifetime, Tags: tags})
		if err == nil {
			err = c.copyClusterFiles(ca, dir)
		}
		if err == nil {
			err = c.checkIdentity(dir)
		}
		if err != nil {
			return usage("%s got no new identity: %v", name, err)
		}
		c.say("%s is the identity of %s until %s: parley agent --identity %s", dir, name, cert.NotAfter.Format(time.DateOnly), dir)
	}
	return nil
}

// checkIdentity loads an identity as its node will, and prints its warnings.
func (c *call) checkIdentity(dir string) error {
	id, err := identity.Load(dir)
	if err != nil {
		return err
	}
	for _, w := range id.Warnings() {
		c.say("warning: %s: %s", dir, w)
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

func (c *call) caRevoke() error {
	path := filepath.Join(c.String("ca"), identity.FileRevoked)
	if _, err := os.Stat(filepath.Join(c.String("ca"), identity.FileAuthority)); err != nil {
		return usage("there is no authority in %s: %v; --ca says where it is", c.String("ca"), err)
	}
	b, err := readIdentityFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return usage("%v", err)
	}
	for _, subject := range c.Args().Slice() {
		line, err := identity.RevokedLine(subject)
		if err != nil {
			return usage("%v; it is written NAME, or serial:SERIAL as \"parley ca show\" prints it", err)
		}
		b = withRevoked(b, []byte(line))
	}
	if err := writeIdentityFile(path, 0o644, b); err != nil {
		return usage("nothing was revoked: %v", err)
	}
	c.say("copy %s to every node's identity directory under another name, then rename it to %s; agents reload it within ten seconds",
		path, identity.FileRevoked)
	return nil
}
