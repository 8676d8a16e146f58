package cli

import (
	"context"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

func membersCommand() *command.Command {
	return &command.Command{
		Name: "members", Category: "Cluster", ArgumentFlag: "name",
		Summary: "list the nodes of the cluster",
		Description: `Each node is alive, left (it shut down gracefully) or failed (it stopped responding). A node
must match all filters, but only one of several --status values.

A tag value with a comma, semicolon, space or quote is shown in quotes: role=web,zone=a is
two tags, and role="web,zone=a" is one.

A leaf is a node without an inbound port, such as one behind NAT. Its address is shown as
leaf@HOME,HOME, with the members through which other nodes find it.

The WAY column shows the route of this node's last connection to each member:

   direct          at the address shown
   direct@ADDRESS  at another address
   call-back       the leaf dialed this node
   punched         through two NAT routers, by hole punching
   relayed@MEMBER  through a relay
   away            a leaf that is asleep or offline (its status is failed)
   -               not connected yet

--forget removes nodes from the lists of the local agent and of its leaves, and prints them.
Other members are not affected. A node that comes back is listed again.`,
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
	f.String(&o.name, "name", "only names that match the glob `PATTERN`, or a regular expression between slashes").
		Alias("n").Complete(o.completeNames).NotEmpty()
	f.List(&o.status, "status", "only nodes with this `STATUS`: alive, left or failed; repeatable").Choices(memberStatuses...)
	f.List(&o.tags, "tag", "only nodes with this gossip tag, `KEY` or KEY=VALUE (a glob); repeatable")
	f.Bool(&o.watch, "watch", "keep updating the list until interrupted; with --json, print each member again when it changes")
	f.Bool(&o.forget, "forget", "remove the matching nodes that have left or failed from the local agent's list").Dangerous()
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
		return usage("--watch cannot be combined with --forget; use only one of them")
	case o.watch:
		return o.watchMembers(ctx, c, keep)
	case o.forget:
		return o.forgetMembers(ctx, c, keep)
	}
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		all, err := m.Members(ctx)
		if err != nil {
			return err
		}
		if warning := partialViewWarning(ctx, m, all); warning != "" {
			c.Notice("warning: %s", warning)
		}
		return o.print(c, slices.DeleteFunc(all, func(m api.Member) bool { return !keep(m) }))
	})
}

// partialViewWarning explains why the list of members that m returned may be incomplete, or returns "".
func partialViewWarning(ctx context.Context, m admin.Cluster, members []api.Member) string {
	if slices.ContainsFunc(members, isLeafWithoutHome) {
		return "this node is a leaf that cannot reach any home, so nodes may be missing, and failed ones may be alive"
	}
	// A temporary node does not list itself, so isLeafWithoutHome cannot detect its partial view.
	node, ok := m.(*agent.Temporary)
	if !ok {
		return ""
	}
	switch err := friend.Of(node.Cluster).AwaitTracked(ctx, "*"); {
	case wiring.IsNotJoined(err):
		return "nodes may be missing, because " + wiring.WhyPartial(err)
	case errors.Is(err, wiring.ErrPartialView):
		return "nodes may be missing, because this command cannot reach the members that list the leaves and the nodes that are down"
	}
	return ""
}

func isLeafWithoutHome(m api.Member) bool { return m.Self && m.Leaf && len(m.Homes) == 0 }

func (o *membersOptions) forgetMembers(ctx context.Context, c *command.Invocation, match func(api.Member) bool) error {
	if len(o.Join) > 0 {
		return usage("--forget cannot be combined with --join, because each agent has its own list; run it on the agent's machine")
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		members, err := a.Members(ctx)
		isListed := slices.ContainsFunc(members, func(m api.Member) bool { return m.Name == o.name })
		if !isListed && codec.ValidName(o.name) == nil && len(o.status)+len(o.tags) == 0 {
			// The agent may remember the name from before a restart, even if it has no list to show yet.
			_, err := a.Forget(ctx, []string{o.name})
			if err == nil {
				c.Notice("forgot 1 node")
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
			c.Notice("nothing to forget: no matching node has left or failed")
			return nil
		}
		names := make([]string, len(members))
		for i, m := range members {
			names[i] = m.Name
		}
		if _, err := a.Forget(ctx, names); err != nil {
			return err
		}
		c.Notice("forgot %s", counted(len(names), "node"))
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
		if len(o.Join) > 0 && m.Status == "alive" {
			since = "-" // a temporary node has just joined, so it does not know since when others are alive
		}
		addr := m.Addr
		if m.Leaf {
			addr = leafWord(m.Homes)
		}
		colour, way := statusColour(m.Status), m.Route.Word(addr)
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

func memberFilter(name string, status, tags []string) (func(api.Member) bool, error) {
	matchName, err := nameFilter(name)
	if err != nil {
		return nil, err
	}
	for _, s := range status {
		if !slices.Contains(memberStatuses, s) {
			return nil, usage("--status is %s; use alive, left or failed", quote(s))
		}
	}
	for _, t := range tags {
		if key, pattern, _ := strings.Cut(t, "="); strings.Contains(key, ",") || !validGlob(pattern) {
			return nil, usage("--tag %s is not a valid pattern for one tag; repeat --tag for each tag", quote(t))
		}
		if err := checkSingleTag(t); err != nil {
			return nil, err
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
