package cli

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/urfave/cli/v2"
)

func outboxFlag() cli.Flag {
	return boolean("outbox", "o", "store the message on the local agent's disk until the node has handled it")
}

// onceFlags are those of a message that somebody handles.
func onceFlags() []cli.Flag {
	return []cli.Flag{
		period("ttl", "", "do not handle the message later than this `TIME` from now (default: no limit)", 0),
		text("idempotency-key", "", "send at most once per `KEY`; the receiver ignores recent repeats until it restarts", ""),
	}
}

// checkOnce reads the flags of onceFlags and outboxFlag.
func (c *call) checkOnce(to *api.Target) error {
	to.TTL, to.Key = c.Duration("ttl"), c.String("idempotency-key")
	to.Force, to.Once = c.Bool("force"), c.Bool("once")
	stored := c.Bool("outbox")
	switch {
	case to.TTL < 0 || c.from["ttl"] > fromDefault && to.TTL == 0:
		return usage("--ttl is %v; it must be positive", to.TTL)
	case to.Key != "" && len(c.StringSlice("join")) > 0:
		return usage("--idempotency-key and --join do not go together: keys belong to the sending node, and each --join is a new node")
	case codec.ValidKey(to.Key) != nil:
		return usage("--idempotency-key: %v", codec.ValidKey(to.Key))
	case to.Once && (!stored || !codec.IsGroup(to.Node) || to.Idempotent):
		return usage("--once needs --outbox and a group such as @workers, and excludes --idempotent")
	case stored && to.Owner != "":
		return usage("--outbox and --owner do not go together: a stored message goes to any free member; name a node instead")
	case stored && len(c.StringSlice("join")) > 0:
		return usage("--outbox and --join do not go together: only an agent that runs keeps messages; start one here with --data-dir")
	}
	return nil
}

// store puts a message into the agent's outbox.
func (c *call) store(d api.Delivery) error {
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		start := time.Now()
		r, err := a.Deliver(ctx, d)
		if err != nil {
			return err
		}
		s, took := r.Stored, time.Since(start)
		if s.Warning == "" && s.Receiver == "alive" {
			if e, err := a.OutboxShow(ctx, s.ID); err == nil && strings.HasPrefix(e.Why, "behind ") {
				s.Warning = "the message waits " + e.Why + `; see "parley outbox ls"`
			}
		}
		if c.Bool("json") {
			return c.line(struct {
				api.Sent
				api.Stored
			}{api.Sent{Node: d.Node, Topic: d.Topic, Bytes: len(d.Body), Outcome: "stored", Millis: millis(took)}, s})
		}
		c.say("stored as %s%s", s.ID, display.Line(receiverText(d.Node, s)))
		if s.Warning != "" {
			c.say("%s", s.Warning)
		}
		return nil
	})
}

// receiverText says what there is to say of a receiver that is not there.
func receiverText(node string, s api.Stored) string {
	switch s.Receiver {
	case api.ReceiverUnknown:
		text := sprintf("; no node called %s is known here, it is delivered when one joins", node)
		if codec.IsGroup(node) {
			text = sprintf("; %s has no members, it is delivered when one enters", node)
		}
		if len(s.Similar) > 0 {
			text += sprintf(" (did you mean %s? then take it out with \"parley outbox rm %s\")", strings.Join(s.Similar, " or "), s.ID)
		}
		return text
	case "left":
		return sprintf("; %s has left, it is delivered when it is back and listens", node)
	case "failed":
		return sprintf("; %s has failed, it is delivered when it is back and listens", node)
	}
	return ""
}

func (p *program) outboxCommand() *cli.Command {
	flags := func(more ...cli.Flag) []cli.Flag {
		return append(append(more, timeoutFlag()), agentAddressFlags()...)
	}
	list := func() []cli.Flag {
		return flags(
			text("node", "n", "only messages for the node or group `NAME`", ""),
			boolean("dead", "d", "only dead letters"),
			jsonFlag())
	}
	ids := "\n" + `IDs are those that "parley send --outbox" and "parley outbox ls" print.`
	return &cli.Command{
		Name: "outbox", Category: "Messages",
		Usage: "list, remove or retry the messages in the local agent's outbox",
		Description: `A message of "parley send --outbox" waits in the outbox until its receiver has handled
it. Each receiver gets its messages in order, so a message without a listener holds up the
later ones. Start a listener for its topic, or remove it. Messages for a group have no
order: each goes to a free member, and to another if that one is dead for a minute.

A message is set aside as a dead letter if it expires, fails ten times or is damaged on
disk. The queue then moves on, and the dead letter is listed until it is removed or retried.
The state "unknown" means that it was given up after it was sent to a node that never answered:
it may have been handled.`,
		CustomHelpTemplate: `
$ parley outbox
$ parley outbox ls --node node2 --json
$ parley outbox show node2/17 > body
$ parley outbox rm node2/17
$ parley outbox retry $(parley outbox ls --dead --json | jq -r 'select(.maybe_handled|not).id')`,
		Flags:  list(),
		Action: p.verb("outbox", 0, 0, (*call).outboxList),
		Subcommands: []*cli.Command{
			{
				Name: "ls", Usage: "list waiting messages and dead letters",
				Description: `The list is sorted by receiver and number. ATTEMPTS counts the handler's failures. WHY
gives the last error, the member of a group that has it, or the message that this one waits behind.`,
				CustomHelpTemplate: `
$ parley outbox ls
$ parley outbox ls --node node2
$ parley outbox ls --dead --json | jq -r .id`,
				Flags:  list(),
				Action: p.verb("outbox", 0, 0, (*call).outboxList),
			},
			{
				Name: "show", Usage: "print the body of a message", ArgsUsage: "ID",
				Description: `Standard output gets the bytes of the body and nothing else, or, with --json, all
that is known of the message.` + ids,
				CustomHelpTemplate: `
$ parley outbox show node2/17 > body
$ parley outbox show node2/17 --json`,
				Flags: flags(jsonFlag()), BashComplete: p.completeIDs,
				Action: p.verb("outbox", 1, 1, (*call).outboxShow),
			},
			{
				Name: "rm", Usage: "remove messages", ArgsUsage: "ID...",
				Description: `A removed message is not delivered, unless it is already in flight.` + ids,
				CustomHelpTemplate: `
$ parley outbox rm node2/17
$ parley outbox rm node2/17 node2/18`,
				Flags: flags(jsonFlag()), BashComplete: p.completeIDs,
				Action: p.verb("outbox", 1, -1, (*call).outboxRemove),
			},
			{
				Name: "retry", Usage: "try messages again", ArgsUsage: "ID...",
				Description: `A dead letter goes to the end of its queue, with a new ID and its full time to live. A
waiting message is tried at once. An unknown or damaged message may already have been handled:
check with its receiver first.` + ids,
				CustomHelpTemplate: `
$ parley outbox retry node2/17
$ parley outbox retry $(parley outbox ls --dead --json | jq -r 'select(.maybe_handled|not).id')`,
				Flags: flags(jsonFlag()), BashComplete: p.completeIDs,
				Action: p.verb("outbox", 1, -1, (*call).outboxRetry),
			},
		},
	}
}

// outboxRows is how many rows of the outbox are set in columns together: it may have more
// than fit into memory.
const outboxRows = 1000

func (c *call) outboxList() error {
	node := c.String("node")
	if node != "" {
		if err := codec.ValidTarget(node); err != nil {
			return usage("--node: %v", err)
		}
	}
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		var rows [][]cell
		n := 0
		for e, err := range a.OutboxList(ctx, node, c.Bool("dead")) {
			if err != nil {
				c.table(rows)
				return err
			}
			n++
			if c.Bool("json") {
				if err := c.line(e); err != nil {
					return err
				}
				continue
			}
			if n == 1 {
				rows = append(rows, outboxHead())
			}
			if rows = append(rows, outboxRow(&e)); len(rows) == outboxRows {
				c.table(rows)
				rows = rows[:0]
			}
		}
		c.table(rows)
		if n == 0 && !c.Bool("json") {
			c.say("nothing is there")
		}
		return nil
	})
}

func outboxHead() (row []cell) {
	for _, name := range []string{"ID", "STATE", "TOPIC", "BYTES", "AGE", "EXPIRES", "ATTEMPTS", "WHY"} {
		row = append(row, cell{name, faint})
	}
	return row
}

func outboxRow(e *api.OutboxEntry) []cell {
	colour, expires, why := plain, "-", "-"
	if e.State != api.StateWaiting {
		colour = red
	}
	if e.Expires != nil {
		expires = "in " + max(time.Until(*e.Expires), 0).Round(time.Second).String()
	}
	if e.Why != "" {
		why = e.Why
	}
	topic := "-" // of a record that is damaged
	if e.Topic != "" {
		topic = e.Topic
	}
	return []cell{
		{e.ID, bold}, {e.State, colour}, {topic, plain}, {sprintf("%d", e.Size), plain},
		{entryAge(e), plain}, {expires, plain}, {sprintf("%d", e.Attempts), plain}, {why, plain},
	}
}

// entryAge is since when a message is there, if its record can be read.
func entryAge(e *api.OutboxEntry) string {
	if e.Put.Unix() <= 0 {
		return "-"
	}
	return age(e.Put)
}

func (c *call) outboxShow() error {
	id, err := c.messageID(0)
	if err != nil {
		return err
	}
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		e, err := a.OutboxShow(ctx, id)
		if err != nil {
			return err
		}
		if c.Bool("json") {
			shown := struct {
				api.OutboxEntry
				Content []byte  `json:"content,omitempty"` // not this way
				Body    *string `json:"body,omitempty"`
				Base64  *string `json:"body_base64,omitempty"`
			}{OutboxEntry: e}
			shown.Body, shown.Base64 = api.BodyText(e.Content)
			return c.line(shown)
		}
		return c.writeBody(e.Content)
	})
}

func (c *call) outboxRemove() error {
	return c.eachMessage("removed", func(ctx context.Context, a *client.Client, id string) (any, string, error) {
		e, err := a.OutboxRemove(ctx, id)
		text := "removed " + id
		if e.State == api.StateWaiting && e.MaybeHandled {
			text += "; " + e.Node + " may have handled it"
		}
		return e, text, err
	})
}

func (c *call) outboxRetry() error {
	return c.eachMessage("tried again", func(ctx context.Context, a *client.Client, id string) (any, string, error) {
		now, err := a.OutboxRetry(ctx, id)
		text := "trying " + id + " again"
		if now != id {
			text += ", as " + now
		}
		return struct {
			ID  string `json:"id"`
			Was string `json:"was"`
		}{now, id}, text, err
	})
}

// eachMessage does something with each of the messages that are named, also when it fails
// with some.
func (c *call) eachMessage(done string, do func(context.Context, *client.Client, string) (any, string, error)) error {
	ids := make([]string, c.NArg())
	for i := range ids {
		id, err := c.messageID(i)
		if err != nil {
			return err
		}
		ids[i] = id
	}
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		var failed error
		good := 0
		for _, id := range ids {
			v, text, err := do(ctx, a, id)
			if err != nil {
				if failed == nil {
					failed = err
				} else {
					c.say("%s", display.Line(err.Error()))
				}
				continue
			}
			good++
			if c.Bool("json") {
				if err := c.line(v); err != nil {
					return err
				}
			} else {
				c.say("%s", text)
			}
		}
		var f *api.Fault
		if good > 0 && errors.As(failed, &f) {
			return api.NewFault(api.CodePartial, "", sprintf("%s %d of %d: %s", done, good, len(ids), f.Message), failed)
		}
		return failed
	})
}

// messageID is the argument that names a message.
func (c *call) messageID(at int) (string, error) {
	arg := c.Args().Get(at)
	if _, err := outbox.ParseID(arg); err != nil {
		return "", usage("%s does not name a message; it is written NODE/NUMBER, as in node2/17; \"parley outbox ls\" lists them", quote(arg))
	}
	return arg, nil
}

func outboxText(o api.OutboxInfo) string {
	text := "empty"
	if o.Waiting > 0 {
		text = sprintf("%s for %s, %d bytes of %d", counted(int(o.Waiting), "message"), counted(int(o.Receivers), "node"), o.Bytes, o.Limit)
	}
	if o.SetAside > 0 {
		text += sprintf("; %d set aside", o.SetAside)
	}
	return text
}

// maxCompleted is how many messages are offered for completion.
const maxCompleted = 200

// completeIDs completes the name of a message, or a flag.
func (p *program) completeIDs(c *cli.Context) {
	p.completeFrom(c, true, func(ctx context.Context, a *client.Client) {
		n := 0
		for e, err := range a.OutboxList(ctx, "", false) {
			if err != nil || n == maxCompleted {
				return
			}
			n++
			p.write(e.ID + "\n")
		}
	})
}
