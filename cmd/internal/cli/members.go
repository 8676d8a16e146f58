package cli

import (
	"context"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) membersCommand() *cli.Command {
	return &cli.Command{
		Name: "members", Category: "Cluster",
		Usage: "list the nodes of the cluster",
		Description: `A node is alive, left (it said goodbye) or failed (it did not). With several
filters a node must match all of them; a repeated --status means either.

--forget removes the matching nodes that have left or failed from the local agent's list,
and prints them. Other agents keep their lists. A node that comes back is listed again.`,
		CustomHelpTemplate: `
$ parley members
$ parley members --status alive --tag role=web
$ parley members --name 'web-*'
$ parley members --name '/^web-[0-9]+$/'
$ parley members --json | jq -r .name
$ parley members --watch  # until Ctrl-C
$ parley members --forget --status left
$ parley members --join 10.0.0.5:7946 --identity alice`,
		Flags: mailFlags(
			text("name", "n", "only names that match the glob `PATTERN`, or between slashes the regular expression", ""),
			list("status", "", "only with this `STATUS`: alive, left or failed; repeatable"),
			list("tag", "", "only with this tag, `KEY` or KEY=VALUE (a glob); repeatable"),
			boolean("watch", "", "keep the list up to date until an interrupt; with --json, write each member again when it changes"),
			boolean("forget", "", "remove the matching nodes that have left or failed from the local agent's list"),
			jsonFlag()),
		Action: p.verb("members", 0, 0, (*call).members),
	}
}

func (c *call) members() error {
	keep, err := memberFilter(c.String("name"), c.StringSlice("status"), c.StringSlice("tag"))
	if err != nil {
		return err
	}
	switch {
	case c.Bool("watch") && c.Bool("forget"):
		return usage("--watch and --forget do not go together; give one of them")
	case c.Bool("watch"):
		return c.watchMembers(keep)
	case c.Bool("forget"):
		return c.forgetMembers(keep)
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			all, err := m.Members(ctx)
			if err != nil {
				return err
			}
			return c.printMembers(slices.DeleteFunc(all, func(m api.Member) bool { return !keep(m) }))
		})
	})
}

// forgetMembers makes the agent forget the matching members that are not alive.
func (c *call) forgetMembers(match func(api.Member) bool) error {
	if len(c.StringSlice("join")) > 0 {
		return usage("--forget and --join do not go together: each agent has its own list, so run it beside the agent")
	}
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		members, err := a.Members(ctx)
		if err != nil {
			return err
		}
		members = slices.DeleteFunc(members, func(m api.Member) bool { return m.Status == "alive" || !match(m) })
		if len(members) == 0 {
			c.say("nothing to forget: no matching node has left or failed")
			return nil
		}
		names := make([]string, len(members))
		for i, m := range members {
			names[i] = m.Name
		}
		if _, err := a.Forget(ctx, names); err != nil {
			return err
		}
		c.say("forgot %s", counted(len(names), "node"))
		return c.printMembers(members)
	})
}

func (c *call) printMembers(members []api.Member) error {
	if c.Bool("json") {
		for _, m := range members {
			if err := c.line(m); err != nil {
				return err
			}
		}
		return nil
	}
	c.table(c.memberRows(members))
	return nil
}

func (c *call) memberRows(members []api.Member) [][]cell {
	rows := [][]cell{{{"NAME", faint}, {"ADDRESS", faint}, {"STATUS", faint}, {"SINCE", faint}, {"TAGS", faint}}}
	for _, m := range members {
		since := age(m.Since)
		if len(c.StringSlice("join")) > 0 {
			since = "-" // a node that came a moment ago has not seen it
		}
		rows = append(rows, []cell{
			{m.Name, bold}, {m.Addr, plain}, {m.Status, statusColour(m.Status)},
			{since, plain}, {tagText(m.Tags), plain},
		})
	}
	return rows
}

func statusColour(status string) string {
	switch status {
	case "alive", "joined":
		return green
	case "left":
		return yellow
	case "failed", "conflict":
		return red
	}
	return plain
}

// memberFilter makes a filter of the flags' values.
func memberFilter(name string, status, tags []string) (func(api.Member) bool, error) {
	matchName, err := nameFilter(name)
	if err != nil {
		return nil, err
	}
	for _, s := range status {
		if s != "alive" && s != "left" && s != "failed" {
			return nil, usage("--status is %s; it can be alive, left or failed", quote(s))
		}
	}
	for _, t := range tags {
		if _, pattern, _ := strings.Cut(t, "="); !validGlob(pattern) {
			return nil, usage("--tag %s is not a valid pattern", quote(t))
		}
	}
	return func(m api.Member) bool {
		if !matchName(m.Name) || len(status) > 0 && !slices.Contains(status, m.Status) {
			return false
		}
		for _, t := range tags {
			key, pattern, valued := strings.Cut(t, "=")
			value, ok := m.Tags[key]
			if !ok {
				return false
			}
			if match, _ := path.Match(pattern, value); valued && !match && pattern != value {
				return false
			}
		}
		return true
	}, nil
}

func nameFilter(pattern string) (func(string) bool, error) {
	if pattern == "" {
		return func(string) bool { return true }, nil
	}
	if len(pattern) > 1 && pattern[0] == '/' && pattern[len(pattern)-1] == '/' {
		re, err := regexp.Compile(pattern[1 : len(pattern)-1])
		if err != nil {
			return nil, usage("--name %s: %v", quote(pattern), err)
		}
		return re.MatchString, nil
	}
	if !validGlob(pattern) {
		return nil, usage("--name %s is not a valid pattern", quote(pattern))
	}
	return func(name string) bool {
		ok, _ := path.Match(pattern, name)
		return ok
	}, nil
}

func validGlob(pattern string) bool {
	_, err := path.Match(pattern, "")
	return err == nil
}
