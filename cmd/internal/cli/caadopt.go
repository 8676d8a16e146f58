package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/authority"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func caAdoptCommand() *command.Command {
	return &command.Command{
		Name: "adopt", Summary: "switch a cluster from manually issued certificates to invitations", ArgumentFlag: "issuer",
		Description: `Upgrade all nodes first, since a program without this command cannot join afterwards. No node restarts.
The command gives the cluster a charter, and admits the certificates of the members, the
caller and the authority's record. Repeat it for others, when they are back.

The charter takes over the revocations, and the authority's file "policy" if all live
members have that.

Without issuers the certificates stay as they are, as a PKI of your own needs it. First
append that PKI's certificate to the ca.crt of "parley ca init", and the authority's
certificate to the ca.crt of each node.`,
		Examples: `
$ parley ca adopt --issuer node1`,
		Options: command.New[caAdoptOptions],
	}
}

type caAdoptOptions struct {
	officeOptions
	issuers []string
}

func (o *caAdoptOptions) Flags(f *command.Flags) {
	f.List(&o.issuers, "issuer", "`NAMES` of two or three nodes that stay on and renew all certificates, with commas").CommandLineOnly()
	o.officeOptions.Flags(f)
}

func (o *caAdoptOptions) Run(ctx context.Context, c *command.Invocation) error {
	issuers := strings.Fields(strings.ReplaceAll(strings.Join(o.issuers, " "), ",", " "))
	if len(issuers) == 0 && len(o.issuers) > 0 {
		return usage("--issuer names no node")
	}
	return o.withOffice(ctx, c, func(ctx context.Context, office *authority.Office) error {
		outcome, err := office.Adopt(ctx, issuers)
		if err != nil {
			return err
		}
		return o.confirm(c, outcome, "the charter is in force", "")
	})
}
