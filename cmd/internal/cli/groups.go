package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

func (p *program) groupsCommand() *cli.Command {
	return &cli.Command{
		Name: "groups", Category: "Cluster", ArgsUsage: "[@GROUP]",
		Usage: "list groups, their members, and how busy they are",
		Description: `A group stands wherever a node's name does, and one free member gets the message.
@workers are the nodes that entered it, by "parley listen --group workers", a [[handler]]
or "parley agent --group workers". @role=web are the nodes with that tag; such a group
is listed only when it is named.

BUSY is the running commands and the slots. WAITING counts the senders in line at the
member. HANDLED and FAILED count the group's messages since the member started.`,
		CustomHelpTemplate: `
$ parley listen --group workers --exec 'tr a-z A-Z' &
$ parley request --wait @workers hello
$ parley request --owner user42 @workers "always to the same member"
$ parley groups
$ parley groups @workers --json`,
		Flags:        mailFlags(jsonFlag()),
		BashComplete: func(c *cli.Context) { p.eachMember(c, func(m api.Member) { p.suggest(groupsOf(m)...) }) },
		Action:       p.verb("groups", 0, 1, (*call).groups),
	}
}

func (c *call) groups() error {
	group := ""
	if c.NArg() > 0 {
		group = "@" + strings.TrimPrefix(c.Args().First(), "@")
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			members, err := m.Groups(ctx, group)
			switch {
			case err != nil:
				return err
			case c.Bool("json"):
				for _, member := range members {
					if err := c.line(member); err != nil {
						return err
					}
				}
			case len(members) == 0:
				c.say(`no node has entered a group; "parley listen --group NAME --exec COMMAND" does`)
			default:
				c.table(groupRows(members))
			}
			return nil
		})
	})
}

func groupRows(members []api.GroupMember) [][]cell {
	rows := [][]cell{{{"GROUP", faint}, {"MEMBER", faint}, {"BUSY", faint}, {"WAITING", faint}, {"HANDLED", faint}, {"FAILED", faint}}}
	for _, m := range members {
		busy, failed := cell{sprintf("%d/%d", m.Running, m.Slots), green}, cell{fmt.Sprint(m.Failed), plain}
		if m.Slots == 0 {
			busy.text = sprintf("%d/-", m.Running)
		} else if m.Running >= m.Slots {
			busy.colour = yellow
		}
		if m.Failed > 0 {
			failed.colour = red
		}
		figures := []cell{busy, {fmt.Sprint(m.Waiting), plain}, {fmt.Sprint(m.Handled), plain}, failed}
		if m.Error != "" {
			figures = []cell{{"?", red}, {"?", red}, {"?", red}, {"?", red}, {m.Error, red}}
		}
		rows = append(rows, append([]cell{{m.Group, bold}, {m.Node, plain}}, figures...))
	}
	return rows
}

// groupsOf returns the groups of a live member, including those of its tags.
func groupsOf(m api.Member) (groups []string) {
	if m.Status != "alive" {
		return nil
	}
	for service := range m.Services {
		if name, ok := strings.CutPrefix(service, cluster.GroupService); ok {
			groups = append(groups, "@"+name)
		}
	}
	for key, value := range m.Tags {
		groups = append(groups, "@"+key+"="+value)
	}
	return groups
}

// serviceText returns the label and value that show a service. A group's URL means nothing.
func serviceText(service, url string) (label, value string) {
	if name, ok := strings.CutPrefix(service, cluster.GroupService); ok {
		return "group", "@" + name
	}
	return service, url
}

// oneNode returns target if it is a node, and a member that answers if it is a group.
// It serves the verbs that look at a single node.
func (c *call) oneNode(ctx context.Context, m client.Cluster, target string) (string, error) {
	if !codec.IsGroup(target) {
		return target, nil
	}
	pong, err := m.Ping(ctx, api.Target{Node: target})
	if err != nil {
		return "", err
	}
	member := cmp.Or(pong.Member, target)
	c.say("%s answers for %s", member, target)
	return member, nil
}

func ownerFlag() cli.Flag {
	return text("owner", "", "with @GROUP: choose the member that owns this `KEY`, not any free one", "")
}

func idempotentFlag() cli.Flag {
	return boolean("idempotent", "", "the message may be handled twice: after UNKNOWN, repeat it at another member or at the restarted node")
}
