package cli

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/urfave/cli/v2"
)

// subscriberPoll is how often publish --wait tries again.
const subscriberPoll = 100 * time.Millisecond

func (p *program) publishCommand() *cli.Command {
	return &cli.Command{
		Name: "publish", Aliases: []string{"pub"}, Category: "Messages", ArgsUsage: "TOPIC [BODY]",
		Usage: "send a message to the subscribers of a topic, on any node",
		Description: `Each node with a matching "parley subscribe" gets one copy, and so does one member of each
group. The output says how many those are. Exit code 0 means queued, even for none.

With --acked the output has a line for each receiver, and the exit code is 6 if one did not
handle the message. With --require or --wait the exit code is 7 if there is no subscriber.

With --keep the local agent gives the message to later subscribers too, until the next --keep
on that topic or the agent's end. An empty body ends the keeping.

A group's command is stopped when the publishing node ends, so --join waits for it.`,
		CustomHelpTemplate: `
$ parley publish orders.new '{"id":7}'
$ parley publish --acked config.new --file config.json
$ parley publish --keep price.tea 3.20`,
		Flags: mailFlags(append(slices.DeleteFunc(bodyFlags(), func(f cli.Flag) bool { return f.Names()[0] == "topic" }),
			boolean("acked", "", "wait until the subscribers have handled it"),
			boolean("keep", "", "keep it for later subscribers"),
			boolean("require", "", "fail if there is no subscriber"),
			boolean("wait", "w", "wait up to --timeout for the local agent and a subscriber"),
			headerFlag(), jsonFlag())...),
		Action: p.verb("publish", 1, 2, withoutServer((*call).publish)),
	}
}

func (c *call) publish() error {
	topic := c.Args().First()
	if err := pubsub.CheckTopic(topic); err != nil {
		return usage("the %v", err)
	}
	body, err := c.body(1)
	if err != nil {
		return err
	}
	o := api.Target{Topic: topic, Wait: c.Bool("wait"), Acked: c.Bool("acked"), Keep: c.Bool("keep"), Require: c.Bool("require") || c.Bool("wait")}
	if o.Keep && c.Bool("wait") {
		return usage("--keep gives the message to later subscribers anyway; leave out --wait")
	}
	d, err := c.delivery(api.KindPublish, o, body)
	if err != nil {
		return err
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			r, err := m.Deliver(ctx, d)
			for err == nil && d.Wait && r.Published.Nodes+r.Published.Groups == 0 && remaining(ctx) > 2*subscriberPoll {
				await.Sleep(ctx, subscriberPoll) // after an interrupt the next call fails
				r, err = m.Deliver(ctx, d)
			}
			if err != nil {
				return err
			}
			return c.published(d, r)
		})
	})
}

// published prints a receipt and returns its fault.
func (c *call) published(d api.Delivery, r api.Result) error {
	p, fault := r.Published, d.Check(r)
	if c.Bool("json") {
		if err := c.line(p); err != nil {
			return err
		}
		return fault
	}
	var rows [][]cell
	add := func(names []string, outcome cell, why string) {
		for _, name := range names {
			rows = append(rows, []cell{{name, bold}, outcome, {why, plain}})
		}
	}
	add(p.Handled, cell{"handled", green}, "")
	for _, name := range slices.Sorted(maps.Keys(p.Failed)) {
		add([]string{name}, cell{p.Failed[name].Outcome, red}, p.Failed[name].Error)
	}
	add(p.Lacking, cell{"silent", yellow}, "its subscriptions are not known")
	add(p.Down, cell{"down", yellow}, "it subscribed, and is listed as failed")
	add(p.Denied, cell{"denied", yellow}, `this node's policy has no "subscribe" line for it`)
	c.table(rows)
	if fault == nil {
		to := counted(p.Nodes, "node")
		if p.Groups > 0 {
			to = strings.TrimPrefix(to+" and ", "0 nodes and ") + counted(p.Groups, "group")
		}
		if d.Keep && len(d.Body) == 0 {
			to += ", and no longer kept"
		} else if d.Keep {
			to += ", and kept"
		}
		c.say("published to %s%s", to, p.Hint())
	}
	return fault
}
