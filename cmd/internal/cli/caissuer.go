package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/authority"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func caIssuerCommand() *command.Command {
	return &command.Command{
		Name: "issuer", Summary: "let nodes renew the certificates of others", Args: "NAME...", MinArgs: 1, MaxArgs: command.Many,
		Description: `One issuer must be up for a node to join, and about once in three weeks for renewals.
So choose two or three machines that stay on. An issuer can admit nobody by itself.`,
		Examples: `
$ parley ca issuer host2
$ parley ca issuer --dismiss host2`,
		Options: command.New[caIssuerOptions],
	}
}

type caIssuerOptions struct {
	officeOptions
	dismiss bool
}

func (o *caIssuerOptions) Flags(f *command.Flags) {
	f.Bool(&o.dismiss, "dismiss", "the nodes no longer issue, and stay members").CommandLineOnly()
	o.officeOptions.Flags(f)
}

func (o *caIssuerOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withOffice(ctx, c, func(ctx context.Context, office *authority.Office) error {
		outcome, err := office.SetIssuers(ctx, c.Args, !o.dismiss)
		if err != nil {
			return err
		}
		if o.dismiss {
			return o.confirm(c, outcome, namesAre(c.Args)+" dismissed", "")
		}
		return o.confirm(c, outcome, namesAre(c.Args)+" appointed", "")
	})
}
