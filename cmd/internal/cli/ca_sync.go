package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/text/display"
)

func caSyncCommand() *command.Command {
	return &command.Command{
		Name: "sync", Summary: "publish pending changes, and update the CA from the cluster",
		Description: `Merges the copies of the charter in the CA directory and on the nodes, and sends the result
to all live members. Run it after a "ca" command that reached no node, or after restoring
the CA or a server from a backup. Also run it after many nodes have enrolled with named
invitations, to add their keys to the charter.

It is safe to repeat. It revokes nothing new, and discards an unpublished invitation whose
name already belongs to a node.`,
		Examples: `
$ parley ca sync`,
		Options: command.New[caSyncOptions],
	}
}

type caSyncOptions struct{ editorOptions }

func (o *caSyncOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		outcome, err := editor.Sync(ctx)
		if err != nil {
			return err
		}
		return o.confirm(c, outcome, "the charter is in effect", "")
	})
}

func (o *editorOptions) syncCommand(c *command.Invocation) string {
	var line strings.Builder
	line.WriteString("parley ca sync")
	flags := []string{"ca", "agent", "socket", "join", "identity"}
	if c.Settings()["context"].From == command.FromFlag {
		flags = []string{"ca", "context"} // settings from a context also appear as flags, and must not be repeated
	}
	for _, flag := range flags {
		setting := c.Settings()[flag]
		if setting.From != command.FromFlag {
			continue
		}
		for _, value := range setting.Values {
			line.WriteString(" --" + flag + " " + display.Word(value))
		}
	}
	return line.String()
}

// printedPolicy is the JSON output of "ca policy".
type printedPolicy struct {
	Policy  string `json:"policy"`
	Pending bool   `json:"pending,omitempty"` // the cluster does not have it yet
}
