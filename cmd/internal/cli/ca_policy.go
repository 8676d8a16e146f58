package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

func caPolicyCommand() *command.Command {
	return &command.Command{
		Name: "policy", Summary: "publish or print the access policy (ACL)", Args: "[FILE]", MaxArgs: 1,
		Description: `Validates FILE and applies it on all nodes. Without FILE, prints the published policy.

If a node's identity directory also contains a "policy" file, a message must be allowed by
both. The line "node:* * *" allows everything. A rule that clearly allows more than
intended, such as "* !deploy", is rejected. So is a new policy that restricts messages but
lacks an "enter" rule for groups or an "offer" rule for ports and services.`,
		Examples: `
$ echo 'node:* * *' > policy.txt
$ parley ca policy policy.txt
$ parley ca policy`,
		Options: command.New[caPolicyOptions],
	}
}

type caPolicyOptions struct{ editorOptions }

func (o *caPolicyOptions) Run(ctx context.Context, c *command.Invocation) error {
	if len(c.Args) == 0 {
		return o.withEditor(ctx, c, func(_ context.Context, editor *authority.Editor) error { return o.print(c, editor) })
	}
	content, err := fsutil.Read(c.Arg(0), charter.MaxPolicy)
	if err != nil {
		return usage("cannot read the policy: %v", err)
	}
	text, err := command.DecodeText(content)
	if err != nil {
		return usage("cannot read the policy in %s: %v", c.Arg(0), err)
	}
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.SetPolicy(ctx, c.Arg(0), []byte(text))
		if err != nil {
			return err
		}
		return o.confirm(c, outcome, "the policy is in effect", "")
	})
}

func (o *caPolicyOptions) print(c *command.Invocation, editor *authority.Editor) error {
	if err := o.checkRead(c, editor); err != nil {
		return err
	}
	if o.json {
		return c.PrintJSON(printedPolicy{string(editor.Policy()), editor.PolicyIsPending()})
	}
	if len(editor.Policy()) == 0 {
		c.Notice(`no policy is published; publish one with "parley ca policy FILE"`)
	}
	return c.PrintBody(editor.Policy())
}
