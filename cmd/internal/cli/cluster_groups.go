package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

func groupsCommand() *command.Command {
	return &command.Command{
		Name: "groups", Category: "Cluster", Args: "[@GROUP]", MaxArgs: 1,
		Summary: "list groups, their members, and their stored jobs",
		Description: `A group load-balances messages: use it instead of a node name, and one free member gets
each message. @workers consists of the nodes that entered it with
"parley listen --group workers", a [[handler]], or "parley agent --group workers".
@role=web consists of the nodes with that tag, and is listed only if you name it.
For subscription groups, see "parley subscriptions" instead.

BUSY shows the member's running commands and its limit. WAITING counts the senders queued
for it. HANDLED and FAILED count the group's messages since the member started.

A second table shows the jobs that the outboxes of all nodes hold for each group, even for
a group without members. OLDEST is the longest time for which a job has been waiting for a
worker, not counting backoff. A note counts the jobs that are isolated after repeated
crashes. With --json, each line has its group's totals under "jobs", and a group without
members has a line without "node".`,
		Examples: `
$ parley listen --group workers --exec 'tr a-z A-Z' &
$ parley request --wait @workers hello
$ parley request --owner user42 @workers "always to the same member"
$ parley groups
$ parley groups @workers --json`,
		Options: command.New[groupsOptions],
	}
}

type groupsOptions struct {
	clusterOptions
	json bool
}

func (o *groupsOptions) Flags(f *command.Flags) {
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeGroups)
}

func (o *groupsOptions) Run(ctx context.Context, c *command.Invocation) error {
	group := ""
	if len(c.Args) > 0 {
		group = "@" + strings.TrimPrefix(c.Arg(0), "@")
	}
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		var stored backlog.Summary
		var storedErr error
		var counting sync.WaitGroup
		counting.Go(func() { stored, storedErr = m.Backlog(ctx, group) })
		members, err := m.Groups(ctx, group)
		counting.Wait()

		// For a group without members, print its jobs before returning the error, which scripts rely on.
		if err != nil && faultOf(err).Code != api.CodeEmptyGroup {
			return err
		}
		if err := o.print(c, members, stored, storedErr); err != nil {
			return err
		}
		if err == nil && len(members) == 0 && !o.json {
			c.Notice("%s", noGroupsText(nearby(ctx, m, api.Miss{}).Subscriber))
		}
		return explainMiss(ctx, m, api.Miss{Node: group}, err)
	})
}

func (o *groupsOptions) print(c *command.Invocation, members []api.GroupMember, stored backlog.Summary, storedErr error) error {
	if storedErr != nil {
		c.Notice("warning: stored jobs are not shown: %s", display.Line(storedErr.Error()))
	} else if stored.Uncounted != "" {
		c.Notice("warning: the job counts may omit these nodes: %s", display.Line(stored.Uncounted))
	}
	if o.json && storedErr != nil {
		return printEach(c, members) // zeros would look like an empty queue
	}
	if o.json {
		return printEach(c, groupLines(members, stored))
	}
	if len(members) > 0 {
		printTable(c, groupRows(members))
	}
	if len(stored.Groups) == 0 {
		return nil
	}
	if len(members) > 0 {
		if err := c.Print("\n"); err != nil {
			return err
		}
	}
	printTable(c, backlogRows(members, stored.Groups))
	for _, g := range stored.Groups {
		if g.Isolated > 0 {
			c.Notice("%s", isolationNote(g))
		}
	}
	return nil
}

func noGroupsText(s api.Subscription) string {
	text := `no reachable node is in a group; start a worker with "parley listen --group NAME --exec COMMAND"`
	if s.Group != "" {
		text += sprintf("\n"+`%s is a subscription group, which receives only messages published on its topics; see "parley subscriptions"`, display.Word(s.Group))
	}
	return text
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

// serviceText returns the label and value to display for a service. A group's URL is meaningless, so its name is
// shown instead.
func serviceText(service, url string) (label, value string) {
	if name, ok := strings.CutPrefix(service, cluster.GroupService); ok {
		return "group", "@" + name
	}
	return service, url
}

// oneNode resolves target for commands that inspect a single node. A group resolves to the member that answers a
// ping.
func oneNode(ctx context.Context, c *command.Invocation, m admin.Cluster, target string) (string, error) {
	if !protocol.IsGroup(target) {
		return target, nil
	}
	pong, err := m.Ping(ctx, api.SendOptions{Node: target})
	if err != nil {
		return "", err
	}
	member := cmp.Or(pong.Member, target)
	c.Notice("%s responds for %s", member, target)
	return member, nil
}
