package cli

import (
	"context"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/codec"
)

func membersCommand() *command.Command {
	return &command.Command{
		Name: "members", Category: "Cluster", ArgumentFlag: "name",
		Summary: "list the nodes of the cluster",
		Description: `A node is alive, left (it said goodbye) or failed (it did not). With several
filters a node must match all of them; a repeated --status means either.
A leaf is a node without an open port, as behind NAT. Its address is shown as leaf@HOME,HOME,
with the members through which others find it.

WAY is how this node has last connected to each: direct, direct@ADDRESS if that is another than
the one shown, call-back (a leaf has dialed this node), punched (through two NAT routers) or
relayed@MEMBER. It is - before the first connection. A leaf that sleeps or is offline has the
status failed and the way "away".

--forget removes the matching nodes that have left or failed from the local agent's list,
and prints them. Other agents keep their lists. A node that comes back is listed again.`,
		Examples: `
$ parley members
$ parley members --status alive --tag role=web
$ parley members --name 'web-*'
$ parley members --name '/^web-[0-9]+$/'
$ parley members --json | jq -r .name
$ parley members --watch  # until Ctrl-C
$ parley members --forget --status left
$ parley members --join 10.0.0.5:7946 --identity alice`,
		Options: command.New[membersOptions],
	}
}

type membersOptions struct {
	clusterOptions
	name                string
	status, tags        []string
	watch, forget, json bool
}

func (o *membersOptions) Flags(f *command.Flags) {
	f.String(&o.name, "name", "only names that match the glob `PATTERN`, or between slashes the regular expression").
		Alias("n").Complete(o.completeNames)
	f.List(&o.status, "status", "only with this `STATUS`: alive, left or failed; repeatable").Choices(memberStatuses...)
	f.List(&o.tags, "tag", "only with this gossip tag, `KEY` or KEY=VALUE (a glob); repeatable")
	f.Bool(&o.watch, "watch", "keep the list up to date until an interrupt; with --json, write each member again when it changes")
	f.Bool(&o.forget, "forget", "remove the matching nodes that have left or failed from the local agent's list")
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
}

var memberStatuses = []string{"alive", "left", "failed"}

func (o *membersOptions) completeNames(ctx context.Context, c *command.Invocation) []string {
	return o.fromMembers(ctx, c, func(m api.Member) []string { return []string{m.Name} })
}

func (o *membersOptions) Run(ctx context.Context, c *command.Invocation) error {
	keep, err := memberFilter(o.name, o.status, o.tags)
	if err != nil {
		return err
	}
	switch {
	case o.watch && o.forget:
		return usage("--watch and --forget do not go together; give one of them")
	case o.watch:
		return o.watchMembers(ctx, c, keep)
	case o.forget:
		return o.forgetMembers(ctx, c, keep)
	}
	return o.withCluster(ctx, c, func(ctx context.Context, m client.Cluster) error {
		all, err := m.Members(ctx)
		if err != nil {
			return err
		}
		return o.print(c, slices.DeleteFunc(all, func(m api.Member) bool { return !keep(m) }))
	})
}

// forgetMembers makes the agent forget the matching members that are not alive.
func (o *membersOptions) forgetMembers(ctx context.Context, c *command.Invocation, match func(api.Member) bool) error {
	if len(o.Join) > 0 {
		return usage("--forget and --join do not go together: each agent has its own list, so run it beside the agent")
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *client.Client) error {
		members, err := a.Members(ctx)
		isListed := slices.ContainsFunc(members, func(m api.Member) bool { return m.Name == o.name })
		if !isListed && codec.ValidName(o.name) == nil && len(o.status)+len(o.tags) == 0 {
			// The agent may remember the name from before a restart, even if it has no list to show yet.
			_, err := a.Forget(ctx, []string{o.name})
			if err == nil {
				c.Say("forgot 1 node")
				return nil
			}
			if fault, ok := errors.AsType[*api.Fault](err); !ok || fault.Code != api.CodeUnknownNode {
				return err
			}
		}
		if err != nil {
			return err
		}
		members = slices.DeleteFunc(members, func(m api.Member) bool { return m.Status == "alive" || !match(m) })
		if len(members) == 0 {
			c.Say("nothing to forget: no matching node has left or failed")
			return nil
		}
		names := make([]string, len(members))
		for i, m := range members {
			names[i] = m.Name
		}
		if _, err := a.Forget(ctx, names); err != nil {
			return err
		}
		c.Say("forgot %s", counted(len(names), "node"))
		return o.print(c, members)
	})
}

func (o *membersOptions) print(c *command.Invocation, members []api.Member) error {
	if o.json {
		return printEach(c, members)
	}
	printTable(c, o.rows(members))
	return nil
}

func (o *membersOptions) rows(members []api.Member) [][]cell {
	rows := [][]cell{{{"NAME", faint}, {"ADDRESS", faint}, {"STATUS", faint}, {"SINCE", faint}, {"TAGS", faint}, {"WAY", faint}}}
	for _, m := range members {
		since := age(m.Since)
		if len(o.Join) > 0 {
			since = "-" // a node that came a moment ago has not seen it
		}
		addr := m.Addr
		if m.Leaf {
			addr = leafWord(m.Homes)
		}
		colour, way := statusColour(m.Status), m.Way.Word(addr)
		if m.Away {
			colour, way = faint, "away"
		}
		rows = append(rows, []cell{
			{m.Name, bold}, {addr, plain}, {m.Status, colour},
			{since, plain}, {tagText(m.Tags), plain}, {way, plain},
		})
	}
	return rows
}

// memberSummary counts the leaves that are away apart from the failed nodes.
func memberSummary(n api.MemberCounts) string {
	summary := sprintf("%d alive, %d left, %d failed", n.Alive, n.Left, n.Failed-n.Away)
	if n.Away > 0 {
		summary += sprintf(", %d away", n.Away)
	}
	return summary
}

// leafWord describes a leaf in one word, so that scripts can still split a table at white space.
func leafWord(homes []string) string {
	if len(homes) == 0 {
		return "leaf"
	}
	return "leaf@" + strings.Join(homes, ",")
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
		if !slices.Contains(memberStatuses, s) {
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
