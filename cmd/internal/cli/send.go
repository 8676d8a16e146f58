package cli

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) sendCommand() *cli.Command {
	return &cli.Command{
		Name: "send", Category: "Messages", ArgsUsage: "NODE [BODY]",
		Usage: "send a message to a node and wait until it is handled",
		Description: `The exit code is 0 when a listener at the node has handled the message. A topic without
a listener is exit code 7. A message without a topic also counts as handled when the
node's agent prints it. Every error names the outcome:

   NOT DELIVERED   no handler saw the message, and none will
   UNKNOWN         the message may or may not have been handled
   HANDLER FAILED  the handler ran and failed

NODE may be a group, such as @workers or @role=web: one free member gets the message.
While all are busy it waits, within --timeout. See "parley help groups".

With --outbox the exit code is 0 when the message is on the disk of the local agent,
which needs a --data-dir. The node need not have joined yet. Stored messages are
delivered in order, even if both agents are killed meanwhile, until --ttl ends.
"parley outbox" lists them. Those for a group have no order, and go to another member
if the first fails or is dead for a minute, unless --once forbids that.

--idempotency-key makes it safe to send again after UNKNOWN: the node acknowledges a
repeat without handling it. The outbox ignores repeats for an hour. The same key with
another topic or body is refused with exit code 8.

The body is BODY, --file or standard input; "-" names standard input. A body that
begins with "-" goes after "--".`,
		CustomHelpTemplate: `
$ parley send node2 "hello"
$ parley send node2 --topic backup.done --file report.json
$ date | parley send node2
$ parley send node2 --wait --timeout 1m "when you are up"
$ parley send --idempotency-key invoice-9 node2 --file invoice.json
$ parley send --outbox --ttl 24h node3 "for when you are back"
$ parley send --outbox --idempotency-key order-17 node3 --file order.json
$ parley send --outbox @workers "for a free worker"
$ parley send --join 10.0.0.5:7946 --identity alice node2 "without an agent"`,
		Flags: mailFlags(slices.Concat(bodyFlags(), onceFlags(), []cli.Flag{
			outboxFlag(), boolean("force", "", "with --outbox: store the message even if its topic looks misspelt"),
			boolean("once", "", "with --outbox and a group: set the message aside rather than run it a second time"),
			ownerFlag(), idempotentFlag(), headerFlag(), waitFlag(), jsonFlag(),
		})...),
		BashComplete: p.completeNodes,
		Action:       p.verb("send", 1, 2, (*call).send),
	}
}

func (c *call) send() error {
	to, err := c.target()
	if err != nil {
		return err
	}
	if err := c.checkOnce(&to); err != nil {
		return err
	}
	body, err := c.body(1)
	if err != nil {
		return err
	}
	d, err := c.delivery(api.KindSend, to, body)
	if err != nil {
		return err
	}
	if c.Bool("outbox") {
		d.Kind = api.KindOutbox
		return c.store(d)
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			start := time.Now()
			r, err := m.Deliver(ctx, d)
			if err != nil {
				return err
			}
			took := time.Since(start)
			if c.Bool("json") {
				return c.line(api.Sent{Node: cmp.Or(r.Member, to.Node), Group: to.Group(), Topic: to.Topic, Bytes: len(body), Outcome: api.OutcomeHandled, Millis: millis(took)})
			}
			c.say("handled by %s in %s", cmp.Or(r.Member, to.Node), short(took))
			return nil
		})
	})
}
