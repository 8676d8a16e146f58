package cli

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/display"
)

func caReplaceCommand() *command.Command {
	return &command.Command{
		Name: "replace", Dangerous: true, Summary: "replace the cluster's CA with a new one", Args: "DIRECTORY", MinArgs: 1, MaxArgs: 1,
		Description: `Creates a new CA in DIRECTORY, and invalidates the old CA and all its copies. Nodes,
including offline ones, and open invitations keep working. Certificates from
"parley ca issue" stop working, unless "parley ca adopt" has adopted them.

All live members must respond. If the command fails, run it again.`,
		Examples: `
$ parley ca replace new-ca
$ parley ca list --ca new-ca`,
		Options: command.New[caReplaceOptions],
	}
}

type caReplaceOptions struct{ editorOptions }

func (o *caReplaceOptions) Run(ctx context.Context, c *command.Invocation) error {
	dir := c.Arg(0)
	if dir == "" || sameFile(dir, findAuthority(c, o.ca)) {
		return usage("the new CA needs a separate directory")
	}
	if o.authenticatesAsCA() {
		return usage(`ca replace cannot authenticate with the CA that it replaces; run it alongside an agent, or with --context, `+
			`after "parley ca invite --join %s NAME" and "parley context add NAME --join INVITATION"`, display.Word(o.Join[0]))
	}
	outcome, err := o.replace(ctx, c, dir)
	if errors.Is(err, charter.ErrReplaced) && authority.HasCharter(dir) {
		outcome, err = o.finish(ctx, c, dir)
	}
	if err != nil {
		return err
	}
	return o.confirm(c, outcome, "the CA is replaced", "")
}

func (o *caReplaceOptions) replace(ctx context.Context, c *command.Invocation, dir string) (outcome authority.Outcome, err error) {
	err = o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err = editor.Replace(ctx, func(cluster string, cfg pki.AuthorityConfig) (*authority.Editor, error) {
			return newEditor(ctx, c, dir, cluster, cfg)
		})
		return err
	})
	return outcome, err
}

// finish completes an earlier attempt that was interrupted after the handover to the new CA.
func (o *caReplaceOptions) finish(ctx context.Context, c *command.Invocation, dir string) (outcome authority.Outcome, err error) {
	old, err := openAuthority(o.ca, o.Cluster)
	if err != nil {
		return outcome, err
	}
	o.ca = dir
	err = o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err = editor.FinishReplacing(ctx, old)
		return err
	})
	return outcome, err
}
