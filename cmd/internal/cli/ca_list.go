package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/text/display"
)

func caListCommand() *command.Command {
	return &command.Command{
		Name: "list", Aliases: []string{"ls"}, Summary: "list nodes, invitations and revocations with their expiry",
		Description: `The ENDS column shows when a node's certificate or an open invitation expires. Nodes that
joined with a pattern are listed while they are members. A change that the CA has not yet
published is marked NOT IN FORCE ("pending" in JSON). If no node is reachable, the list
shows only the contents of the CA directory.`,
		Examples: `
$ parley ca list
$ parley ca list --json | jq -r 'select(.issuer).name'`,
		Options: command.New[caListOptions],
	}
}

type caListOptions struct{ editorOptions }

func (o *caListOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withEditor(ctx, c, func(_ context.Context, editor *authority.Editor) error {
		if err := o.checkRead(c, editor); err != nil {
			return err
		}
		if o.json {
			return printEach(c, editor.List())
		}
		rows := [][]cell{{{"NAME", faint}, {"TAGS", faint}, {"ENDS", faint}, {"STATE", faint}}}
		for _, r := range editor.List() {
			rows = append(rows, []cell{{r.Name, bold}, {cmp.Or(tagText(r.Tags), "-"), plain}, {endText(r.Until), plain}, {r.Describe(), plain}})
		}
		printTable(c, rows)
		return nil
	})
}

func (o *editorOptions) checkRead(c *command.Invocation, editor *authority.Editor) error {
	err := editor.Offline()
	if err != nil && o.targetSource().Given() {
		return err
	}
	if err != nil {
		c.Notice("this list comes only from the directory %s and may differ from the cluster, because no local agent of this cluster could be queried; use --join HOST or --context to query the cluster", o.ca)
	}
	if pending := editor.Pending(); len(pending) > 0 {
		c.Notice(`warning: not in effect, because the cluster has not received it: %s; publish it with "%s"`, display.Some(pending), o.syncCommand(c))
	}
	return nil
}

func endText(end time.Time) string {
	switch left := time.Until(end); {
	case end.IsZero():
		return "-"
	case left < 0:
		return roughly(-left) + " ago"
	default:
		return roughly(left)
	}
}

func roughly(d time.Duration) string {
	in := func(unit time.Duration, noun string) string { return counted(int(d.Round(unit)/unit), noun) }
	switch {
	case d >= 2*day:
		return in(day, "day")
	case d >= 2*time.Hour, d == time.Hour:
		return in(time.Hour, "hour")
	case d >= 2*time.Minute:
		return in(time.Minute, "minute")
	}
	return in(time.Second, "second")
}
