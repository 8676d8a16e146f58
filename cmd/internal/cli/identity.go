package cli

import (
	"context"
	"encoding/base64"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/secretfile"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/control/api"
)

type membership struct {
	name     string // from the certificate; "" without an identity
	cluster  string
	key      []byte            // gossip key, if there is no identity
	security *cluster.Security // nil: names are not authenticated
	insecure bool
	planned  bool // the identity has not been created yet
}

// openMembership loads the credentials that the flags specify. If i is not nil, it uses that invitation to create a
// missing identity. node is passed to cluster.OpenSecurity.
func openMembership(ctx context.Context, c *command.Invocation, o command.GossipOptions, i *charter.Invitation, node cluster.Config) (membership, error) {
	m := membership{cluster: o.Cluster, insecure: o.Insecure || c.Selected.Insecure}
	dir := o.Identity
	if dir == "" {
		var err error
		m.key, err = gossipKey(c, o)
		return m, err
	}
	if err := checkCredentials(o, i); err != nil {
		return m, err
	}
	var secret string
	if i != nil {
		secret = i.Reveal()
	}
	var err error
	node.Proxy = o.Proxy
	m.security, err = cluster.OpenSecurity(ctx, dir, secret, node)
	if err != nil && i != nil && fileerr.File(err) == "" && !fileerr.IsLoading(err) {
		return m, invitationFault(err)
	}
	if err != nil {
		return m, identityFault(dir, err)
	}
	id := m.security.Identity
	if m.cluster != "" && m.cluster != id.Cluster() {
		return m, refused(nil, "--cluster is %s, but the identity in %s is for %s; omit --cluster, or use an identity of that cluster", quote(m.cluster), dir, id.Cluster())
	}
	m.name, m.cluster = id.Name(), id.Cluster()
	return m, nil
}

func checkCredentials(o command.GossipOptions, i *charter.Invitation) error {
	hasKeyFile := o.KeyFileFrom.Given() && o.KeyFileFrom >= o.IdentityFrom
	hasKey := o.Key != "" && o.KeyFrom >= o.IdentityFrom
	if hasKeyFile || hasKey {
		return usage("--identity cannot be combined with a gossip key; omit the key, because the identity has its keys in %s", filepath.Join(o.Identity, pki.FileGossipKeys))
	}
	if i != nil && o.Cluster != "" && o.Cluster != i.Cluster {
		return refused(nil, "--cluster is %s, but the invitation is for %s; omit --cluster", quote(o.Cluster), i.Cluster)
	}
	return nil
}

func invitationFault(err error) error {
	if errors.Is(err, trust.ErrNoSeed) {
		return api.NewFault(api.CodeNoReply, "", err.Error()+"; add another seed, such as a member's public address, with --join HOST:PORT, or use --retry-join to make an agent keep trying"+agent.ProxyHint(), err)
	}
	return refused(err, "%v", err)
}

func identityFault(dir string, err error) error {
	issue := reissueCommand(dir)
	next := sprintf(`create a new one with "%s"`, issue)
	file := fileerr.File(err)
	_, noCertificate := os.Stat(filepath.Join(dir, pki.FileCertificate))
	switch {
	case errors.Is(err, fs.ErrPermission):
		next = sprintf("run the agent as the user that owns the files, or change their owner: chown -R USER: %s", dir)
	case fileerr.HasRemedy(err):
		return refused(err, "the identity in %s cannot be used: %v", dir, err)
	case file != pki.FileRevoked && file != pki.FilePolicy && renewsAutomatically(dir):
		next = adviseInvited(dir, err)
	case errors.Is(err, charter.ErrCAExpired), errors.Is(err, identity.ErrExpired) && allCAsExpired(dir):
		next = `its CA has expired, so correct the clock, or create a new CA with "parley ca init --dir DIRECTORY" and reissue all identities`
	case errors.Is(err, identity.ErrStranger):
		next = sprintf(`ca.crt must contain the certificate that signed node.crt, even if that is an intermediate ("parley ca issue %s" writes both)`, nodeOf(dir))
	case file == pki.FileGossipKeys, file == pki.FileAuthority && noCertificate == nil: // "parley ca issue" does not replace these files
		next = "the file is the same on all nodes, so copy it from another node"
	case errors.Is(err, fs.ErrNotExist) && noCertificate != nil && baseOf(dir) == "identity": // a service's directory, which is not named after its node
		next = sprintf(`create a cluster with "parley init --setup NAME", or join one with "parley agent --setup --join INVITATION" (use sudo for the packaged service). `+
			`Alternatively, copy the directory from "parley ca issue NAME" to %s, and make the agent's user its owner`, dir)
	case errors.Is(err, fs.ErrNotExist):
		next = sprintf(`create it with "%s", after creating a CA with "parley ca init"`, issue)
	case errors.Is(err, identity.ErrExpired):
		next = sprintf("renew it with \"%s\", or correct the clock", issue)
	case errors.Is(err, identity.ErrNotYetValid):
		next = `correct the clock (check it with "date -u")`
	case errors.Is(err, identity.ErrRevoked):
		next = sprintf(`its name or serial number is in the "revoked" file. If it is the serial number, issue a new certificate with "%s"`, issue)
	case file == pki.FileRevoked, file == pki.FilePolicy:
		next = "correct that file, because issuing a new certificate does not replace it"
	}
	return refused(err, "the identity in %s cannot be used: %v; %s", dir, err, next)
}

func renewsAutomatically(dir string) bool {
	return isInvited(dir) || renewedIn(dir) != nil
}

func adviseInvited(dir string, err error) string {
	if errors.Is(err, identity.ErrExpired) {
		return "check the clock. An agent renews this identity when it joins"
	}
	if errors.Is(err, identity.ErrNotYetValid) {
		return `correct the clock (check it with "date -u"). An agent with --retry-join waits until the clock is set`
	}
	name := nodeOf(dir)
	if name == statedir.Identity { // the certificate is unreadable
		name = "NAME"
	}
	return sprintf(`restore the directory, or delete it, revoke the old identity, and join with a new invitation from "parley ca invite %s"`, name)
}

func allCAsExpired(dir string) bool {
	certs, err := readCertificates(filepath.Join(dir, pki.FileAuthority))
	return err == nil && !slices.ContainsFunc(certs, func(c certificate) bool { return time.Now().Before(c.Until) })
}

// reissueCommand returns the command that renews the identity in dir. "parley ca issue" writes to a directory named
// after the node, so any other directory needs an extra copy step.
func reissueCommand(dir string) string {
	name, parent := nodeOf(dir), filepath.Join(dir, "..")
	switch {
	case name != baseOf(dir):
		return sprintf("parley ca issue %s && cp %s/node.* %s", name, name, dir)
	case parent != ".":
		return sprintf("parley ca issue --out %s %s", parent, name)
	}
	return "parley ca issue " + name
}

func nodeOf(dir string) string {
	certs, err := readCertificates(filepath.Join(dir, pki.FileCertificate))
	if err != nil || certs[0].Kind != "node" {
		return baseOf(dir)
	}
	return certs[0].Name
}

func baseOf(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	return filepath.Base(dir)
}

func gossipKey(c *command.Invocation, o command.GossipOptions) ([]byte, error) {
	switch {
	case o.KeyFile != "" && (o.Key == "" || o.KeyFileFrom > o.KeyFrom):
		return readKeyFile(o.KeyFile)
	case o.KeyFile != "" && o.KeyFileFrom == o.KeyFrom:
		return nil, usage("both a gossip key and a key file are set; use only one of them")
	case strings.TrimSpace(o.Key) == "":
		return nil, nil
	case o.KeyFrom == command.FromFile && !c.ConfigIsPipe(): // a pipe leaves no key on disk
		if _, err := secretfile.Read(c.ConfigPath); err != nil {
			return nil, usage("the configuration file contains a gossip key: %v", err)
		}
	}
	return decodeKey("the gossip key", o.Key)
}

func readKeyFile(path string) ([]byte, error) {
	b, err := secretfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, usage(`cannot read the gossip key: %v; create one with "parley keygen --out %s"`, err, path)
	}
	if err != nil {
		return nil, usage("cannot read the gossip key: %v", err)
	}
	content, err := command.DecodeText(b)
	if err != nil {
		return nil, usage("the gossip key in %s is not base64: %v", path, err)
	}
	var encoded strings.Builder
	for line := range strings.Lines(content) {
		line, _, _ = strings.Cut(line, "#")
		encoded.WriteString(strings.TrimSpace(line))
	}
	return decodeKey("the gossip key in "+path, encoded.String())
}

// decodeKey decodes a gossip key. Its errors begin with what and never show the key.
func decodeKey(what, encoded string) ([]byte, error) {
	const cure = `create a valid key with "parley keygen"`
	key, err := base64.StdEncoding.DecodeString(command.Unquote(encoded))
	switch n := len(key); {
	case err != nil:
		return nil, usage("%s is not base64; %s", what, cure)
	case n == 0:
		return nil, usage("%s is empty; %s", what, cure)
	case n != 16 && n != 24 && n != 32:
		return nil, usage("%s is %d bytes, but must be 16, 24 or 32; %s", what, n, cure)
	}
	return key, nil
}

func warnOfOpenInvitations(c *command.Invocation, values []string) {
	for _, path := range command.InvitationFiles(values) {
		if isWorldReadable(path) {
			c.Notice(`warning: all users of this machine can read the invitation in %s; run "chmod o-r %[1]s"`, path)
		}
	}
}
