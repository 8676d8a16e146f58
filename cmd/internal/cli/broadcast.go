package cli

import (
	"context"
	"maps"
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
		Action: p.verb("broadcast", 0, 1, withHeaders((*call).broadcast)),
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
	topic, reliable := c.String("topic"), c.Bool("reliable") || len(c.StringSlice("header")) > 0
	if err := codec.ValidTopic(topic); err != nil {
		return usage("--topic: %v", err)
	}
	group := c.String("to")
	if err := codec.ValidGroup(group); err != nil && c.from["to"] > fromDefault {
		return usage("--to: %v", err)
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			start := time.Now()
			var r api.Receipt
			if group != "" {
				r, err = m.BroadcastTo(ctx, group, topic, body)
			} else {
				r, err = m.Broadcast(ctx, topic, reliable, body)
			}
			if err != nil {
				return err
			}
			if !reliable && group == "" {
				if c.Bool("json") {
					return c.line(r)
				}
				c.say("gossiped; %s should hear it", counted(r.Members, "other node"))
				return nil
			}
			if c.Bool("alive") {
				r.Unreached = withoutDown(r.Unreached)
			}
			return c.receipt(r, time.Since(start))
		})
	})
}

// withoutDown keeps the unreached nodes that are alive and have not said whether they are in the group.
func withoutDown(unreached map[string]api.Failure) map[string]api.Failure {
	maps.DeleteFunc(unreached, func(_ string, f api.Failure) bool { return f.Code != api.CodeNoReply })
	return unreached
}

// receipt prints what became of a reliable broadcast, node by node.
func (c *call) receipt(r api.Receipt, took time.Duration) error {
	var lines []receiptLine
	for _, n := range r.Handled {
		lines = append(lines, receiptLine{Node: n, Outcome: "handled"})
	}
	for _, n := range r.Written {
		lines = append(lines, receiptLine{Node: n, Outcome: "written"})
	}
	if err := c.printReceipt(slices.Concat(lines, failureLines(r.Failed), failureLines(r.Unreached))); err != nil {
		return err
	}
	if err := receiptFault(r, c.String("topic")); err != nil {
		return err
	}
	who := counted(r.Members, "other node")
	if group := c.String("to"); group != "" {
		who = counted(r.Members, "member") + " of " + group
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

// receiptFault returns nil if the broadcast reached every member in the receipt.
func receiptFault(r api.Receipt, topic string) error {
	missed, deaf := len(r.Failed)+len(r.Unreached), 0
	for _, f := range r.Failed {
		if f.Code == api.CodeNoListener {
			deaf++
		}
	}
	next := `"parley send" reaches one of them alone`
	switch {
	case missed == 0:
		return nil
	case deaf > 0 && deaf == r.Members:
		return api.NewFault(api.CodeNoListener, api.NotDelivered, sprintf(
			`broadcast failed (%s): no node has a listener for topic %s; check --topic, or run "parley listen" on the receivers`,
			api.NotDelivered, quote(topic)), nil)
	case len(r.Failed) == 0:
		next = `--alive ignores members that are down, "parley members --forget" drops them`
	}
	return api.NewFault(api.CodePartial, "", sprintf("broadcast failed for %d of %s; the lines above say why, %s",
		missed, counted(r.Members+len(r.Unreached), "node"), next), nil)
}
