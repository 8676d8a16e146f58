package cli

import (
	"context"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/pubsub"
)

func publishCommand() *command.Command {
	return &command.Command{
		Name: "publish", Aliases: []string{"pub"}, Category: "Messages", Args: "TOPIC [BODY]", MaxArgs: 2,
		Summary: "send a message to the subscribers of a topic, on any node",
		Description: `Sends one copy to each node with a matching "parley subscribe", and to one member of each
subscription group, and prints the count. Exit code 0 means that the copies are queued, even
if there are no subscribers. To reach "parley listen", use "parley send --topic" instead.

With --acked, the output has one line per receiver, and the exit code is 6 if any did not
handle the message. Subscribers that are listed as failed cause that code only if no other
subscriber handled it. With --require, --wait, or --acked without --keep, the exit code is 7
if there is no subscriber.

With --keep, the local agent retains the message for later subscribers, until any node
publishes another with --keep on that topic or the agent exits. --keep with an empty body
clears the retained message.

A subscription group stops its command when the publishing node exits, so with --join,
publish waits until that command has finished.` + linesHelp + `
Lines are published in order. With --acked, that requires --parallel 1.`,
		Examples: `
$ parley publish orders.new '{"id":7}'
$ parley publish --acked config.new --file config.json
$ parley publish --topic orders.new '{"id":8}'
$ parley publish --keep price.tea 3.20
$ seq 100000 | parley publish --lines numbers`,
		Options: command.New[publishOptions],
	}
}

type publishOptions struct {
	messageOptions
	topicFrom command.Source
}

func (o *publishOptions) Flags(f *command.Flags) {
	f.String(&o.to.Topic, "topic", "`TOPIC` of the message, instead of the argument").Alias("t").CommandLineOnly().Source(&o.topicFrom)
	o.fileFlag(f)
	f.Bool(&o.to.Acked, "acked", "wait until the subscribers have handled the message").Alias("reliable")
	f.Bool(&o.to.Keep, "keep", "retain the message for later subscribers")
	f.Bool(&o.to.Require, "require", "fail if there is no subscriber")
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent and a subscriber").Alias("w")
	o.headerFlag(f)
	f.JSON(&o.json)
	o.lines.Flags(f)
	o.clusterOptions.Flags(f)
}

func (o *publishOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := rejectServer(c, o.Socket); err != nil {
		return err
	}
	to, bodyAt := o.to, 0
	switch {
	case o.topicFrom.Given() && len(c.Args) > 1:
		return usage("unexpected argument %s; with --topic, publish accepts only a BODY (put a body of several words in quotes)", quote(c.Arg(1)))
	case o.topicFrom.Given():
	case len(c.Args) == 0:
		return usage("missing argument; usage: parley publish TOPIC [BODY]")
	default:
		to.Topic, bodyAt = c.Arg(0), 1
	}
	to.Wait = o.wait
	to.Require = to.Require || to.Wait
	if err := pubsub.CheckTopic(to.Topic); err != nil {
		return usage("the %v", err)
	}
	if to.Keep && to.Wait {
		return usage("--wait is unnecessary with --keep, which delivers the message to later subscribers; omit --wait")
	}
	if err := o.lines.check(); err != nil {
		return err
	}
	if o.lines.enabled {
		return o.sendLines(ctx, c, api.KindPublish, to, bodyAt)
	}
	d, err := o.message(c, api.KindPublish, to, bodyAt)
	if err != nil {
		return err
	}
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		r, err := awaitingSubscriber(m)(ctx, d)
		if err != nil {
			return err
		}
		// Look for a listener to suggest. With --json the hint appears only in an error, which needs --require or --acked.
		isRequired := d.Require || d.Acked
		if p := &r.Published; p.HasNoSubscribers() && !d.Keep && (!o.json || isRequired) {
			p.Listener = nearby(ctx, m, api.Miss{Kind: d.Kind, Topic: d.Topic, Accepted: !isRequired}).Listener
		}
		return o.report(c, d, r)
	})
}

func (o *publishOptions) report(c *command.Invocation, d api.Delivery, r api.Result) error {
	p, fault := r.Published, d.Check(r)
	if o.json {
		if err := c.PrintJSON(p); err != nil {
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
	add(p.Lacking, cell{"silent", yellow}, "it has not reported its subscribers")
	add(p.Down, cell{"down", yellow}, "it subscribed, and is listed as failed")
	add(p.Denied, cell{"denied", yellow}, `this node's policy has no "subscribe" line for it`)
	printTable(c, rows)
	if fault == nil {
		to := counted(p.Nodes, "node")
		if p.Groups > 0 && p.Nodes == 0 {
			to = counted(p.Groups, "group")
		} else if p.Groups > 0 {
			to += " and " + counted(p.Groups, "group")
		}
		if d.Keep && len(d.Body) == 0 {
			to += ", and no longer kept"
		} else if d.Keep {
			to += ", and kept"
		}
		c.Notice("published to %s%s", to, p.Hint())
	}
	return fault
}
