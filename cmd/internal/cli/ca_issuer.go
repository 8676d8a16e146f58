package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func caIssuerCommand() *command.Command {
	return &command.Command{
		Name: "issuer", Summary: "appoint or dismiss the nodes that renew certificates", Args: "NAME...", MinArgs: 1, MaxArgs: command.Many,
		Description: `An issuer must be running for nodes to enroll and to renew their certificates, so choose two
or three always-on machines. Certificates are valid for 30 days and are renewed every few
days; "parley doctor" warns when fewer than 25 days remain. An issuer cannot admit a node
that the CA has not invited.`,
		Examples: `
$ parley ca issuer host2
$ parley ca issuer --dismiss host2`,
		Options: command.New[caIssuerOptions],
	}
}

type caIssuerOptions struct {
	editorOptions
	dismiss bool
}

func (o *caIssuerOptions) Flags(f *command.Flags) {
	f.Bool(&o.dismiss, "dismiss", "dismiss the nodes as issuers; they remain members").Dangerous().CommandLineOnly()
	o.editorOptions.Flags(f)
}

func (o *caIssuerOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.SetIssuers(ctx, c.Args, !o.dismiss)
		if err != nil {
			return err
		}
		if o.dismiss {
			return o.confirm(c, outcome, namesAre(c.Args)+" dismissed", "")
		}
		return o.confirm(c, outcome, namesAre(c.Args)+" appointed", "")
	})
}
