package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/authority"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/issued"
)

func caRevokeCommand() *command.Command {
	return &command.Command{
		Name: "revoke", Summary: "shut out a node, the nodes of a pattern, or one certificate", Args: "[NAME|PATTERN|serial:SERIAL]...", MaxArgs: command.Many,
		Description: `The command ends the identities and invitations of a NAME or PATTERN at all nodes, replaces
the gossip key, and names the nodes that have not confirmed. "parley ca invite NAME" then
admits only a new machine. An unknown NAME is an error; node:NAME revokes it all the same.
Without a NAME the command only replaces the gossip key.

In a cluster without a charter, the entry goes into the authority's file "revoked", and
the gossip key stays. With --agent, --join or a context, the command signs that list and
publishes it. Otherwise it takes effect at each node that gets a copy. If only a key was
stolen, revoke the serial that "parley ca show" prints. To accept a node again there, delete
the lines with its name and publish the list without a NAME. For a new machine of that
name, "parley ca issue NAME" says what to do.`,
		Examples: `
$ parley ca issue node7
$ parley ca revoke node7
$ parley ca revoke serial:4f2ac10b93d5e677`,
		Options: command.New[caRevokeOptions],
	}
}

type caRevokeOptions struct {
	officeOptions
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
	return o.withOffice(ctx, c, func(ctx context.Context, office *authority.Office) error {
		outcome, err := office.Revoke(ctx, c.Args)
		if err != nil {
			return err
		}
		what := "no node was revoked; the charter is in force"
		if len(c.Args) > 0 {
			what = namesAre(c.Args) + " revoked"
		}
		return o.confirm(c, outcome, what, ", and the gossip key is replaced")
	})
}
