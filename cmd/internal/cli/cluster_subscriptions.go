package cli

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/pubsub"
)

func subscriptionsCommand() *command.Command {
	return &command.Command{
		Name: "subscriptions", Category: "Cluster", Args: "[TOPIC]", MaxArgs: 1,
		Summary: "list the subscriptions of all nodes, or those that match a topic",
		Description: `Queries every member, and prints one line for each pattern, node and subscription group. A
node that does not respond is shown with "?" and the reason. Listeners are not
subscriptions; use "parley info NODE" to see a node's handlers.

With TOPIC, the list shows who would receive a message that this node publishes on that
topic, and whether a policy blocks it. Each listed node gets a copy, but only one member of
each subscription group does.`,
		Examples: `
$ parley subscriptions
$ parley subscriptions orders.new
$ parley subscriptions --json`,
		Options: command.New[subscriptionsOptions],
	}
}

type subscriptionsOptions struct {
	clusterOptions
	json bool
}

func (o *subscriptionsOptions) Flags(f *command.Flags) {
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
}

func (o *subscriptionsOptions) Run(ctx context.Context, c *command.Invocation) error {
	topic := c.Arg(0)
	if err := pubsub.CheckTopic(topic); len(c.Args) > 0 && err != nil {
		return usage("the %v", err)
	}
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		all, err := m.Subscriptions(ctx, topic)
		switch {
		case err != nil:
			return err
		case o.json:
			return printEach(c, all)
		case len(all) > 0:
			printTable(c, subscriptionRows(all))
		case topic == "":
			c.Notice(`no node has a subscription; create one with "parley subscribe PATTERN"`)
		default:
			p := api.Published{Topic: topic, Listener: nearby(ctx, m, api.Miss{Kind: api.KindPublish, Topic: topic}).Listener}
			c.Notice("no subscription matches %s%s", quote(topic), cmp.Or(p.Hint(), `; "parley subscriptions" lists all`))
		}
		return nil
	})
}

var policyNotes = map[string]cell{
	api.PolicyDenied:   {"gets nothing: this node's policy excludes it", red},
	api.PolicyRejected: {"gets nothing: its policy does not let this node publish the topic", red},
	api.PolicyUnknown:  {"it has not reported whether its policy lets this node publish the topic", yellow},
}

func subscriptionRows(all []api.Subscription) [][]cell {
	rows := [][]cell{{{"PATTERN", faint}, {"NODE", faint}, {"SUBSCRIPTION GROUP", faint}}}
	for _, s := range all {
		row := []cell{{s.Pattern, bold}, {s.Node, plain}, {cmp.Or(s.Group, "-"), plain}, policyNotes[s.Policy]}
		if s.Error != "" {
			row = []cell{{"?", red}, {s.Node, plain}, {"?", red}, {s.Error, red}}
		}
		rows = append(rows, row)
	}
	return rows
}
