package cli

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/codec"
)

func broadcastCommand() *command.Command {
	return &command.Command{
		Name: "broadcast", Category: "Messages", Args: "[BODY]", MaxArgs: 1,
		Summary: "send a message to all nodes, or to all members of a group",
		Description: `Without --reliable the message travels by gossip: up to 1 KiB, at a limited rate, and
unacknowledged. Exit code 0 then means queued, not delivered.

With --reliable it goes to each member directly, up to 1 MiB, and the output has a line
for each. The exit code is 6 if a member did not handle it, and 7 if no live member listens
to the topic. Members that are listed as failed, or left in the last 30 seconds and may be
restarting, count as not reached. --alive ignores them.

A member that embeds only package cluster cannot acknowledge a message. Its line
shows "written". At least one handler must confirm the message: the exit code is 6 if it
was only written, and 3 if no other node is alive.

--to sends to the members of a group only, and implies --reliable. The sending node gets the
message too if it is a member.

--wait waits for the first receiver, not for all. It never sends a message twice.`,
		Examples: `
$ parley broadcast "tea is ready"
$ parley broadcast --reliable --topic config.new --file config.json
$ parley broadcast --reliable --alive --json "are you there?"
$ parley broadcast --acked --wait --receipt "as soon as a node listens"`,
		Options: command.New[broadcastOptions],
	}
}

type broadcastOptions struct {
	messageOptions
	groupFrom command.Source
	receipt   bool
}

func (o *broadcastOptions) Flags(f *command.Flags) {
	o.topicFlag(f)
	o.fileFlag(f)
	f.Bool(&o.to.Reliable, "reliable", "send to each member and wait for its acknowledgement; --header implies it").Alias("r", "acked")
	f.String(&o.to.Node, "to", "send only to the members of `GROUP`, such as @web or @role=web").Source(&o.groupFrom).Complete(o.completeGroups)
	f.Bool(&o.to.Alive, "alive", "with --reliable: ignore members that have failed or just left")
	o.headerFlag(f)
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent and a first receiver; with --reliable also for its listener").Alias("w")
	f.JSON(&o.json)
	f.Bool(&o.receipt, "receipt", "write the receipt as one JSON object, as the HTTP API does")
	o.clusterOptions.Flags(f)
}

func (o *broadcastOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := checkTopicFlag(o.to.Topic); err != nil {
		return err
	}
	if err := codec.ValidGroup(o.to.Node); err != nil && o.groupFrom.Given() {
		return usage("--to: %v", err)
	}
	d, err := o.message(c, api.KindBroadcast, o.to, 0)
	if err != nil {
		return err
	}
	return o.withReceiver(ctx, c, d, func(ctx context.Context, m client.Cluster) error {
		start := time.Now()
		r, err := o.deliver(ctx, m, d)
		switch {
		case err != nil:
			return err
		case o.receipt:
			return cmp.Or(c.PrintJSON(r.Receipt), d.Check(r))
		case !d.IsGossip():
			return o.report(c, d, r, time.Since(start))
		case o.json:
			return c.PrintJSON(r.Receipt)
		}
		c.Say("gossiped; %s should hear it", counted(r.Receipt.Members, "other node"))
		return nil
	})
}

// deliver sends d. With --wait it does so again for as long as no node has had it.
func (o *broadcastOptions) deliver(ctx context.Context, m client.Cluster, d api.Delivery) (api.Result, error) {
	d.Wait = o.wait
	if o.wait && d.Node == "" {
		if err := awaitOtherNode(ctx, m); err != nil {
			return api.Result{}, err
		}
	}
	for {
		r, err := m.Deliver(ctx, d)
		if !o.wait || !foundNoReceiver(cmp.Or(err, d.Check(r))) || !pauseBeforeRepeat(ctx) {
			return r, err
		}
	}
}

// awaitOtherNode waits until the cluster has a second live member.
func awaitOtherNode(ctx context.Context, m client.Cluster) error {
	for {
		members, err := m.Members(ctx)
		if err != nil && faultOf(err).Code == api.CodeUnreachable && pauseBeforeRepeat(ctx) {
			continue // the agent may still be starting
		}
		if err != nil {
			return err
		}
		if slices.ContainsFunc(members, func(m api.Member) bool { return !m.Self && m.Status == "alive" }) {
			return nil
		}
		if !pauseBeforeRepeat(ctx) {
			return api.NewFault(api.CodeEmptyGroup, api.NotDelivered, `broadcast failed (NOT DELIVERED): no other node is alive; see "parley members"`, nil)
		}
	}
}

// report prints the receipt of a reliable broadcast, node by node, and returns its fault.
func (o *broadcastOptions) report(c *command.Invocation, d api.Delivery, result api.Result, took time.Duration) error {
	r := result.Receipt
	var lines []receiptLine
	for _, n := range r.Handled {
		lines = append(lines, receiptLine{Node: n, Outcome: "handled"})
	}
	for _, n := range r.Written {
		lines = append(lines, receiptLine{Node: n, Outcome: "written"})
	}
	lines = slices.Concat(lines, failureLines(r.Failed), failureLines(api.Missed(r.Unreached, d.Alive)))
	if err := printReceipt(c, lines, o.json); err != nil {
		return err
	}
	if err := d.Check(result); err != nil {
		return err
	}
	who := counted(r.Members, "other node")
	if d.Node != "" {
		who = counted(r.Members, "member") + " of " + d.Node
	}
	if !o.json {
		c.Say("%s in %s", who, short(took))
	}
	return nil
}
