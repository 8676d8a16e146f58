package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func caWithdrawCommand() *command.Command {
	return &command.Command{
		Name: "withdraw", Dangerous: true, Summary: "cancel an invitation, and keep the nodes that have joined",
		Args: "PATTERN|NAME|invitation:ID...", MinArgs: 1, MaxArgs: command.Many,
		Description: `A withdrawn invitation admits no new nodes. Nodes that have already joined stay, and keep
renewing their certificates. To remove them, use "parley ca revoke".

A PATTERN selects all its invitations. To withdraw only one, for example after a rotation,
pass the ID from "parley ca list". An invitation for a NAME can be withdrawn only if every
issuer responds and has been running since it was created. Otherwise, revoke the name.

The issuers enforce the withdrawal of a pattern. The command lists issuers that have not
confirmed, and then exits with code 6. It is safe to repeat.`,
		Examples: `
$ parley ca invite 'batch-*' > invitation
$ parley ca withdraw 'batch-*'`,
		Options: command.New[caWithdrawOptions],
	}
}

type caWithdrawOptions struct{ editorOptions }

func (o *caWithdrawOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.Withdraw(ctx, c.Args)
		if err != nil {
			return err
		}
		return o.confirm(c, outcome, namesAre(c.Args)+" withdrawn", "; the nodes that have joined stay")
	})
}
