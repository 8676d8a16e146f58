package cli

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

func caRevokeCommand() *command.Command {
	return &command.Command{
		Name: "revoke", Dangerous: true, Summary: "revoke a node, the nodes of a pattern, or one certificate", Args: "[NAME|PATTERN|serial:SERIAL]...", MaxArgs: command.Many,
		Description: `Revokes the identities and invitations of NAME or PATTERN on all nodes, rotates the gossip
key, and lists the nodes that have not confirmed. You can invite the name again; the old
key stays revoked. An unknown NAME is an error; use node:NAME to revoke it anyway. Without
arguments, the command only rotates the gossip key.

With manually issued certificates, the entry is added to the CA's "revoked" file, and the
gossip key is not rotated. With --agent, --join or a context, the command signs and
publishes that list. Otherwise, copy the file to each node. If only a key was stolen, revoke
the serial number that "parley ca show" prints. To undo a revocation, delete the node's
lines from the file and run the command without arguments.`,
		Examples: `
$ parley ca revoke host2
$ parley ca invite host2
$ parley ca revoke serial:4f2ac10b93d5e677`,
		Options: command.New[caRevokeOptions],
	}
}

type caRevokeOptions struct {
	editorOptions
	record *issued.Record
}

func (o *caRevokeOptions) Run(ctx context.Context, c *command.Invocation) error {
	o.ca = findAuthority(c, o.ca)
	if !authority.HasCharter(o.ca) {
		return o.revokeByList(ctx, c)
	}
	return o.revokeByCharter(ctx, c)
}

func (o *caRevokeOptions) revokeByCharter(ctx context.Context, c *command.Invocation) error {
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.Revoke(ctx, c.Args)
		if err != nil {
			return err
		}
		what := "no node was revoked; the charter is in effect"
		if len(c.Args) > 0 {
			what = namesAre(c.Args) + " revoked"
		}
		return o.confirm(c, outcome, what, ", and the gossip key is replaced")
	})
}

func (o *caRevokeOptions) file(name string) string { return filepath.Join(o.ca, name) }

func (o *caRevokeOptions) revokeByList(ctx context.Context, c *command.Invocation) error {
	if len(c.Args) == 0 && !o.targetSource().Given() {
		return usage("nothing to revoke; specify a NAME or serial:SERIAL, or use --agent or --join to publish the current list")
	}
	if _, err := os.Stat(o.file(pki.FileAuthority)); errors.Is(err, fs.ErrNotExist) {
		return usage("%s", noAuthority(o.ca))
	} else if err != nil {
		return usage("cannot use the CA: %v", err)
	}
	var err error
	if o.record, err = issued.Read(o.ca); err != nil {
		c.Notice("warning: %v", err) // an unreadable log must not prevent a revocation
		o.record = new(issued.Record)
	}
	lines, err := revocationLines(c, o.ca, o.record)
	if err != nil {
		return err
	}
	if len(lines) > 0 {
		lines = append(o.lostEntries(c), lines...)
	}
	if _, err := o.addToList(lines); err != nil {
		return usage("nothing was revoked: %v", err)
	}
	if !o.targetSource().Given() {
		o.signForCopying(c)
		return nil
	}
	err = o.publish(ctx, c)
	if err == errAdopted {
		return o.revokeByCharter(ctx, c)
	}
	if err != nil && len(c.Args) > 0 && o.targetSource() != command.FromFlag { // do not break scripts that copy the file themselves
		c.Notice("warning: %s", display.Line(err.Error()))
		o.printCopyAdvice(c)
		return nil
	}
	return err
}

func (o *caRevokeOptions) addToList(lines []string) ([]byte, error) {
	path := o.file(pki.FileRevoked)
	text, err := readIdentityFile(path)
	if len(lines) == 0 && err == nil && len(text) == 0 {
		return nil, errors.New(path + " is empty, possibly after a failed copy; add a # comment if the list should have no entries")
	}
	if len(lines) == 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return text, err
	}
	text = withRevoked(text, []byte(strings.Join(lines, "\n")))
	return text, writeIdentityFile(path, 0o644, text)
}

// lostEntries returns the entries of the last signed list if the "revoked" file is missing or empty. A new file
// without them would undo those revocations.
func (o *caRevokeOptions) lostEntries(c *command.Invocation) []string {
	path := o.file(pki.FileRevoked)
	if text, err := readIdentityFile(path); len(text) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	signer, err := pki.OpenAuthority(o.ca, o.Cluster)
	if err != nil {
		return nil // without the CA's key, no list can be signed anyway
	}
	lines := signer.Revoked(o.lastSigned())
	if len(lines) > 0 {
		c.Notice("%s is missing or empty; restoring %s from %s", path, display.Some(lines), o.file(pki.FilePublished))
	}
	return lines
}

// reportLifted prints the revocations that earlier contains and signed lacks. Restoring an old copy of the "revoked"
// file can undo revocations by accident.
func (o *caRevokeOptions) reportLifted(c *command.Invocation, signer *pki.Authority, earlier, signed []byte) {
	kept := signer.Revoked(signed)
	lifted := slices.DeleteFunc(signer.Revoked(earlier), func(line string) bool {
		_, found := slices.BinarySearch(kept, line)
		return found
	})
	if len(lifted) > 0 {
		c.Notice("the list accepts %s again, which is no longer in %s", display.Some(lifted), o.file(pki.FileRevoked))
	}
}

func (o *caRevokeOptions) lastSigned() []byte {
	signed, _ := fsutil.ReadRegular(o.file(pki.FilePublished), pki.MaxPublished) // treat an unreadable list as missing
	return signed
}

// sign adds the lines in more to the CA's revocation list and signs it. The result supersedes both the last signed list
// and the cluster's.
func (o *caRevokeOptions) sign(signer *pki.Authority, more []string, ofCluster []byte) ([]byte, error) {
	text, err := o.addToList(more)
	if err != nil {
		return nil, usage("%v", err)
	}
	signed, err := signer.SignRevoked(text, o.lastSigned(), ofCluster)
	if err != nil {
		return nil, usage("cannot sign %s: %v", o.file(pki.FileRevoked), err)
	}
	return signed, nil
}

func (o *caRevokeOptions) signForCopying(c *command.Invocation) {
	c.Notice("no node has the list yet; to publish it, repeat the command with --agent NAME, or with --join HOST:PORT --identity DIRECTORY")
	o.printCopyAdvice(c)
	signer, err := pki.OpenAuthority(o.ca, o.Cluster)
	if err != nil {
		return
	}
	signed, err := o.sign(signer, nil, nil)
	if err == nil {
		o.reportLifted(c, signer, o.lastSigned(), signed)
		err = fsutil.WriteFile(o.file(pki.FilePublished), 0o644, signed)
	}
	if err != nil {
		c.Notice("warning: %s", display.Line(err.Error()))
		return
	}
	c.Notice("or copy %s to one node in the same way, and that node distributes it", o.file(pki.FilePublished))
}

func (o *caRevokeOptions) printCopyAdvice(c *command.Invocation) {
	c.Notice("or copy %s to every node's identity directory under a temporary name, then rename it to %s; agents reload it within ten seconds",
		o.file(pki.FileRevoked), pki.FileRevoked)
}

var errAdopted = errors.New("another copy of the CA has given the cluster a charter")

func (o *caRevokeOptions) publish(ctx context.Context, c *command.Invocation) error {
	signer, err := openAuthority(o.ca, o.Cluster)
	if err != nil {
		return err
	}
	options := o.clusterOptions
	if o.authenticatesAsCA() {
		var remove func()
		options, remove, err = o.withCredential(false)
		if err != nil {
			return err
		}
		defer remove()
	}
	published := false
	err = options.withCluster(ctx, c, func(ctx context.Context, nodes admin.Cluster) error {
		if authority.InUseAt(ctx, nodes) {
			return errAdopted
		}
		present, err := nodes.Revocations(ctx, api.Publication{})
		if err != nil {
			return err
		}
		signed, err := o.sign(signer, o.publishedElsewhere(c, signer, []byte(present.Signed)), []byte(present.Signed))
		if err != nil {
			return err
		}
		o.reportLifted(c, signer, []byte(present.Signed), signed)
		report, err := nodes.Revocations(ctx, api.Publication{Signed: string(signed)})
		if err != nil {
			return err
		}
		published = true
		if err := fsutil.WriteFile(o.file(pki.FilePublished), 0o644, signed); err != nil {
			c.Notice("warning: the next run will not be able to detect deleted lines: %v", err)
		}
		return o.report(c, report, signer.Revoked(signed))
	})
	if err != nil && !published && err != errAdopted {
		c.Notice("%s contains the entries, but no node has confirmed them; repeat the command", o.file(pki.FileRevoked))
	}
	return err
}

// publishedElsewhere returns the entries of the cluster's list that this directory has never had. Another copy of the
// CA published them, and they must not be dropped silently.
func (o *caRevokeOptions) publishedElsewhere(c *command.Invocation, signer *pki.Authority, ofCluster []byte) []string {
	text, _ := readIdentityFile(o.file(pki.FileRevoked)) // sign reports a failure
	known := revokedIn(text)
	for _, line := range signer.Revoked(o.lastSigned()) {
		known[line] = true
	}
	lines := slices.DeleteFunc(signer.Revoked(ofCluster), func(line string) bool { return known[line] })
	if len(lines) > 0 {
		c.Notice("the cluster's list also contains %s, now added to %s", display.Some(lines), o.file(pki.FileRevoked))
	}
	return lines
}

func membersIn(r api.PublicationReport) []string {
	names := slices.Clone(r.Unasked)
	for _, n := range r.Nodes {
		names = append(names, n.Node)
	}
	return names
}

func (o *caRevokeOptions) report(c *command.Invocation, r api.PublicationReport, entries []string) error {
	rows := [][]cell{{{"NODE", faint}, {"STATUS", faint}, {"LACKS THE LIST BECAUSE", faint}}}
	var lacking []string
	// Skip the revoked nodes, which a temporary node may list as failed members.
	nodes := slices.DeleteFunc(slices.Clone(r.Nodes), func(n api.NodeList) bool { return slices.Contains(entries, "node:"+n.Node) })
	for _, n := range nodes {
		if o.json {
			if err := c.PrintJSON(n); err != nil {
				return err
			}
		}
		if n.Error != "" {
			rows = append(rows, []cell{{n.Node, bold}, {n.Status, statusColour(n.Status)}, {n.Error, plain}})
			lacking = append(lacking, n.Node)
		}
	}
	if len(lacking) > 0 && !o.json {
		printTable(c, rows)
	}
	c.Notice("the list has %s, and is in effect at %d of %s", display.Count(countRevocations(o.record, entries), "revocation"),
		len(nodes)-len(lacking), display.Count(len(nodes), "node"))
	members := membersIn(r)
	for _, subject := range c.Args {
		name := strings.TrimPrefix(subject, "node:")
		if !strings.HasPrefix(name, "serial:") && !slices.Contains(members, name) && len(o.record.Of(name)) == 0 {
			c.Notice("the cluster lists no member %s%s", name, suggest.Hint(name, members, "if that is a typo, delete its line in "+o.file(pki.FileRevoked)))
		}
	}
	if len(lacking) > 0 {
		return api.NewFault(api.CodePartial, "", sprintf("not confirmed by %s; \"parley doctor\" shows when all lists agree", display.Some(lacking)), nil)
	}
	if len(c.Args) > 0 {
		c.Notice("a revoked node still has the gossip key; rotate it with: parley keys rotate")
	}
	return nil
}
