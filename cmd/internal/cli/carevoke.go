package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/authority"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/issued"
)

func caRevokeCommand() *command.Command {
	return &command.Command{
		Name: "revoke", Summary: "revoke a node, the nodes of a pattern, or one certificate", Args: "[NAME|PATTERN|serial:SERIAL]...", MaxArgs: command.Many,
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
	record *issued.Record // read by revokeByList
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
