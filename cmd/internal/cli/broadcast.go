package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

func (p *program) broadcastCommand() *cli.Command {
	return &cli.Command{
		Name: "broadcast", Category: "Messages", ArgsUsage: "[BODY]",
		Usage: "send a message to all nodes, or to all members of a group",
		Description: `Without --reliable the message travels by gossip: up to 1 KiB, at a limited rate, and
unacknowledged. Exit code 0 then means queued, not delivered.

With --reliable it goes to each member directly, up to 1 MiB, and the output has a line
for each. The exit code is 6 if a member did not handle it, and 7 if no live member listens
to the topic. Members that are listed as failed, or left in the last 30 seconds and may be
restarting, count as not reached. --alive ignores them.

--to sends to the members of a group only, and implies --reliable. The sending node gets the
message too if it is a member.`,
		CustomHelpTemplate: `
$ parley broadcast "tea is ready"
$ parley broadcast --reliable --topic config.new --file config.json
$ parley broadcast --reliable --alive --json "are you there?"`,
		Flags: mailFlags(append(bodyFlags(),
			boolean("reliable", "r", "send to each member and wait for its acknowledgement; --header implies it"),
			text("to", "", "send only to the members of `GROUP`, such as @web or @role=web", ""),
			boolean("alive", "", "with --reliable: ignore members that have failed or just left"),
			headerFlag(), jsonFlag())...),
		Action: p.verb("broadcast", 0, 1, (*call).broadcast),
	}
}

// receiptLine is what became of a broadcast or a file at one node, in JSON.
type receiptLine struct {
	Node    string   `json:"node"`
	Outcome string   `json:"outcome"` // handled, written, copied, NOT DELIVERED, UNKNOWN or HANDLER FAILED
	Error   string   `json:"error,omitempty"`
	Code    api.Code `json:"code,omitempty"`
	Path    string   `json:"path,omitempty"` // of the file there
	SHA256  string   `json:"sha256,omitempty"`
}

func (c *call) broadcast() error {
	body, err := c.body(0)
	if err != nil {
		return err
	}
	topic := c.String("topic")
	if err := codec.ValidTopic(topic); err != nil {
		return usage("--topic: %v", err)
	}
	group := c.String("to")
	if err := codec.ValidGroup(group); err != nil && c.from["to"] > fromDefault {
		return usage("--to: %v", err)
	}
	d, err := c.delivery(api.KindBroadcast, api.Target{Node: group, Topic: topic, Reliable: c.Bool("reliable"), Alive: c.Bool("alive")}, body)
	if err != nil {
		return err
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			start := time.Now()
			r, err := m.Deliver(ctx, d)
			if err != nil {
				return err
			}
			if d.IsGossip() {
				if c.Bool("json") {
					return c.line(r.Receipt)
				}
				c.say("gossiped; %s should hear it", counted(r.Receipt.Members, "other node"))
				return nil
			}
			return c.receipt(d, r, time.Since(start))
		})
	})
}

// receipt prints what became of a reliable broadcast, node by node.
func (c *call) receipt(d api.Delivery, result api.Result, took time.Duration) error {
	r := result.Receipt
	var lines []receiptLine
	for _, n := range r.Handled {
		lines = append(lines, receiptLine{Node: n, Outcome: "handled"})
	}
	for _, n := range r.Written {
		lines = append(lines, receiptLine{Node: n, Outcome: "written"})
	}
	if err := c.printReceipt(slices.Concat(lines, failureLines(r.Failed), failureLines(api.Missed(r.Unreached, d.Alive)))); err != nil {
		return err
	}
	if err := d.Check(result); err != nil {
		return err
	}
	who := counted(r.Members, "other node")
	if d.Node != "" {
		who = counted(r.Members, "member") + " of " + d.Node
	}
	if !c.Bool("json") {
		c.say("%s in %s", who, short(took))
	}
	return nil
}

func failureLines(missed map[string]api.Failure) (lines []receiptLine) {
	for n, f := range missed {
		lines = append(lines, receiptLine{Node: n, Outcome: f.Outcome, Error: f.Error, Code: f.Code})
	}
	return lines
}

// printReceipt prints lines sorted by node, as a table or as JSON.
func (c *call) printReceipt(lines []receiptLine) error {
	slices.SortStableFunc(lines, func(a, b receiptLine) int { return strings.Compare(a.Node, b.Node) })
	var rows [][]cell
	for _, l := range lines {
		if c.Bool("json") {
			if err := c.line(l); err != nil {
				return err
			}
			continue
		}
		colour := green
		if l.Error != "" {
			colour = red
		}
		rows = append(rows, []cell{{l.Node, bold}, {l.Outcome, colour}, {l.Error, plain}})
	}
	c.table(rows)
	return nil
}
