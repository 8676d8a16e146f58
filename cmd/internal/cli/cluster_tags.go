package cli

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

func tagsCommand() *command.Command {
	return &command.Command{
		Name: "tags", Category: "Cluster",
		Summary: "show, set or delete the local agent's tags",
		Description: `Tags are KEY=VALUE pairs that are gossiped to every member. Use "parley members --tag" to find
nodes by tag. A change lasts until the agent exits, or until you edit that tag in its
configuration file and reload it.`,
		Examples: `
$ parley tags
$ parley tags set role=web zone=b
$ parley tags delete zone`,
		Options: tagsCall(showTags),
		Subcommands: []*command.Command{
			{
				Name: "show", Summary: "show the tags",
				Examples: "$ parley tags show --json",
				Options:  tagsCall(showTags),
			},
			{
				Name: "set", Summary: "set tags", Args: "KEY=VALUE...", MinArgs: 1, MaxArgs: command.Many,
				Examples: "$ parley tags set role=web zone=b",
				Options:  tagsCall(setTags),
			},
			{
				Name: "delete", Dangerous: true, Summary: "delete tags", Args: "KEY...", MinArgs: 1, MaxArgs: command.Many,
				Examples: "$ parley tags delete zone",
				Options:  tagsCall(deleteTags),
			},
		},
	}
}

func showTags([]string) (api.TagChange, error) { return api.TagChange{}, nil }

func setTags(args []string) (api.TagChange, error) {
	set, err := parseTags(args)
	return api.TagChange{Set: set}, err
}

func deleteTags(keys []string) (api.TagChange, error) { return api.TagChange{Delete: keys}, nil }

func parseTags(args []string) (map[string]string, error) {
	tags := make(map[string]string, len(args))
	for _, arg := range args {
		key, value, ok := strings.Cut(arg, "=")
		if !ok || key == "" {
			return nil, usage("invalid tag %s; use KEY=VALUE", quote(arg))
		}
		if err := checkSingleTag(arg); err != nil {
			return nil, err
		}
		tags[key] = value
	}
	return tags, nil
}

// checkSingleTag rejects text such as "role=web,zone=a", which as one tag would put the node in neither group.
func checkSingleTag(tag string) error {
	if meant := suggest.Tags(tag); meant != nil {
		return usage("invalid tag %s; specify each tag separately: %s", quote(tag), display.Line(strings.Join(meant, " and ")))
	}
	return nil
}

func warn(c *command.Invocation, warnings []string) {
	for _, w := range warnings {
		c.Notice("warning: %s", w)
	}
}

type tagsOptions struct {
	localOptions
	json bool

	change func(args []string) (api.TagChange, error)
}

func tagsCall(change func(args []string) (api.TagChange, error)) func() command.Options {
	return func() command.Options { return &tagsOptions{change: change} }
}

func (o *tagsOptions) Flags(f *command.Flags) {
	o.localOptions.Flags(f)
	f.JSON(&o.json)
}

func (o *tagsOptions) Run(ctx context.Context, c *command.Invocation) error {
	change, err := o.change(c.Args)
	if err != nil {
		return err
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		tags, err := a.Tags(ctx, change)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(tags)
		}
		for _, k := range slices.Sorted(maps.Keys(tags)) {
			line := display.Line(k + "=" + tags[k]) // scripts read one unquoted tag per line
			if terminal.IsTerminal(c.Stdout) {
				line = display.Tag(k, tags[k])
			}
			if err := c.Print(line + "\n"); err != nil {
				return err
			}
		}
		return nil
	})
}
