package cli

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func broadcastCommand() *command.Command {
	return &command.Command{
		Name: "broadcast", Category: "Messages", Args: "[BODY]", MaxArgs: 1,
		Summary: "send a message to all nodes, or to all members of a group",
		Description: `By default the broadcast is best-effort: it is limited to 1 KiB, and the command does not
wait for the receivers. Exit code 0 means queued, not delivered.

With --reliable, the command sends up to 1 MiB and waits for every member, and the output
has one line per member. Members that have failed, or that left in the last 30 seconds and
may be restarting, count as not reached unless you pass --alive. The exit code is:

   3  no other node is alive
   6  a member did not handle the message, or no handler confirmed it
   7  no live member listens to the topic

A member that embeds only package cluster cannot acknowledge, and is shown as "written".

--to sends only to the members of a group, including the sender if it is one, and implies
--reliable. --wait waits for the first receiver only, and never sends a message twice.`,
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
	f.Bool(&o.to.Reliable, "reliable", "send to each member and wait for its acknowledgment; implied by --header").Alias("r", "acked")
	f.String(&o.to.Node, "to", "send only to the members of `GROUP`, such as @web or @role=web").Source(&o.groupFrom).Complete(o.completeGroups).NotEmpty()
	f.Bool(&o.to.Alive, "alive", "with --reliable: ignore members that have failed or just left")
	o.headerFlag(f)
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent and the first receiver, and with --reliable for its listener").Alias("w")
	f.JSON(&o.json)
	f.Bool(&o.receipt, "receipt", "print the receipt as one JSON object, in the format of the HTTP API")
	o.clusterOptions.Flags(f)
}

func (o *broadcastOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := checkTopicFlag(o.to.Topic); err != nil {
		return err
	}
	if err := api.CheckBroadcastGroup(o.to.Node, api.InFlag); err != nil && o.groupFrom.Given() {
		return usage("%v", err)
	}
	d, err := o.message(c, api.KindBroadcast, o.to, 0)
	if err != nil {
		return err
	}
	return o.withReceiver(ctx, c, d, func(ctx context.Context, m admin.Cluster) error {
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
		c.Notice("queued for %s (not acknowledged)", counted(r.Receipt.Members, "other node"))
		return nil
	})
}

// deliver sends d. With --wait it retries until some node receives it.
func (o *broadcastOptions) deliver(ctx context.Context, m admin.Cluster, d api.Delivery) (api.Result, error) {
	d.Wait = o.wait
	if o.wait && d.Node == "" {
		if err := awaitOtherNode(ctx, m); err != nil {
			return api.Result{}, err
		}
	}
	for {
		r, err := m.Deliver(ctx, d)
		// CodeNodeFailed here means that this node is a leaf without a home. The failure of a receiver is reported in
		// the receipt instead.
		lacksHome := err != nil && faultOf(err).Code == api.CodeNodeFailed
		if !o.wait || !lacksHome && !foundNoReceiver(cmp.Or(err, d.Check(r))) || !waitToRetry(ctx) {
			return r, err
		}
	}
}

func awaitOtherNode(ctx context.Context, m admin.Cluster) error {
	for {
		members, err := m.Members(ctx)
		if err != nil && faultOf(err).Code == api.CodeUnreachable && waitToRetry(ctx) {
			continue // the agent may still be starting
		}
		if err != nil {
			return err
		}
		if slices.ContainsFunc(members, func(m api.Member) bool { return !m.Self && m.Status == "alive" }) {
			return nil
		}
		if !waitToRetry(ctx) {
			if slices.ContainsFunc(members, isLeafWithoutHome) {
				return api.NewFault(api.CodeNodeFailed, api.NotDelivered, `broadcast failed (NOT DELIVERED): this node is a leaf that cannot reach any home; check this machine's network and the members`, nil)
			}
			return api.NewFault(api.CodeEmptyGroup, api.NotDelivered, `broadcast failed (NOT DELIVERED): no other node is alive; see "parley members"`, nil)
		}
	}
}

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
		verb := "handled by"
		if len(r.Handled) < r.Members { // some members cannot acknowledge
			verb = "sent to"
		}
		c.Notice("%s %s in %s", verb, who, short(took))
	}
	return nil
}
