package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func caAdoptCommand() *command.Command {
	return &command.Command{
		Name: "adopt", Dangerous: true, Summary: "switch a cluster from manually issued certificates to invitations", ArgumentFlag: "issuer",
		Description: `Gives the cluster a charter, without restarting any node. The charter accepts your
certificate, those of the current members, and those in the CA's log. Repeat the command
when other nodes come back.

The charter takes over the revocations, and the CA's "policy" file if all live members use it.

Without --issuer, the certificates stay as they are, which suits an external PKI. In that
case, first append the PKI's certificate to the ca.crt of "parley ca init", and the CA's
certificate to the ca.crt of each node.`,
		Examples: `
$ parley ca adopt --issuer node1`,
		Options: command.New[caAdoptOptions],
	}
}

type caAdoptOptions struct {
	editorOptions
	issuers []string
}

func (o *caAdoptOptions) Flags(f *command.Flags) {
	f.List(&o.issuers, "issuer", "comma-separated `NAMES` of two or three always-on nodes that will renew all certificates").CommandLineOnly()
	o.editorOptions.Flags(f)
}

func (o *caAdoptOptions) Run(ctx context.Context, c *command.Invocation) error {
	issuers := strings.Fields(strings.ReplaceAll(strings.Join(o.issuers, " "), ",", " "))
	if len(issuers) == 0 && len(o.issuers) > 0 {
		return usage("--issuer requires at least one node name")
	}
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.Adopt(ctx, issuers)
		if err != nil {
			return err
		}
		return o.confirm(c, outcome, "the charter is in effect", "")
	})
}
