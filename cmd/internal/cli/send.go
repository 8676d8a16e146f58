package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func sendCommand() *command.Command {
	return &command.Command{
		Name: "send", Category: "Messages", Args: "NODE [BODY]", MinArgs: 1, MaxArgs: 2,
		Summary: "send a message to a node and wait until it is handled",
		Description: `Sends a unicast message to a "parley listen" on NODE, and exits with code 0 once it is
handled. To reach subscribers, use "parley publish". The body is BODY, --file, or standard
input ("-"). Put a body that begins with "-" after "--".

A topic without a listener gives exit code 7, unless the receiving agent prints the message
(see "parley help agent"). Every error states one of these outcomes:

   NOT DELIVERED   no handler saw the message, and none will
   UNKNOWN         the message may or may not have been handled
   HANDLER FAILED  the handler ran and failed

If NODE is a group such as @workers or @role=web, one free member gets the message. While
all are busy, the command waits up to --timeout. See "parley help groups".

With --outbox, the command returns once the message is on disk, even if NODE has not joined
yet. It is stored in the local agent's --data-dir or, for a group, at the agent's --outbox-at
if that is set. Stored messages survive crashes and are retried, and a named node gets them
in order. See "parley help outbox".

With --result, --delay, --at or --attempts, a stored message is a job, and its ID is printed
(--json prints the ID of any stored message). "parley outbox result ID" waits for the reply.
A delayed job joins the end of its queue when it is due, and --ttl counts from then.

--idempotency-key makes it safe to retry after UNKNOWN: the node acknowledges a duplicate
without handling it, and the outbox ignores duplicates for an hour. Reusing a key with a
different topic or body fails with exit code 8.` + linesHelp + linesOrderHelp + `
With --outbox, a named node gets them in order. Line N gets the idempotency key KEY/N.`,
		Examples: `
$ parley send node2 "hello"
$ parley send node2 --topic backup.done --file report.json
$ date | parley send node2
$ parley send node2 --wait --timeout 1m "when you are up"
$ parley send --idempotency-key invoice-9 node2 --file invoice.json
$ parley send --outbox --ttl 24h node3 "for when you are back"
$ parley send --outbox --idempotency-key order-17 node3 --file order.json
$ parley send --outbox @workers "for a free worker"
$ parley send --outbox --result --attempts 3 @workers --file photo.jpg
$ parley send --outbox --delay 2h @workers "remind Ada"
$ seq 100 | parley send --lines node2
$ parley send --lines --outbox --idempotency-key monday node3 --file jobs.txt
$ parley send --join 10.0.0.5:7946 --identity alice node2 "without an agent"`,
		Options: command.New[sendOptions],
	}
}

type sendOptions struct {
	messageOptions
	outbox    bool
	forceFrom command.Source
	job       jobFlags
}

func (o *sendOptions) Flags(f *command.Flags) {
	o.topicFlag(f)
	o.fileFlag(f)
	o.ttlFlag(f)
	o.keyFlag(f)
	f.Bool(&o.outbox, "outbox", "store the message on disk until the node has handled it").Alias("o")
	f.Bool(&o.to.Force, "force", "with --outbox: store the message even if its topic looks misspelled").Dangerous().Source(&o.forceFrom)
	f.Bool(&o.to.Once, "once", "with --outbox and a group: deliver at most once, and make the message a dead letter instead of running it again")
	o.job.declare(f, &o.to.JobOptions)
	o.ownerFlag(f)
	o.idempotentFlag(f)
	o.headerFlag(f)
	o.waitFlag(f)
	f.JSON(&o.json)
	o.lines.Flags(f)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *sendOptions) Run(ctx context.Context, c *command.Invocation) error {
	kind := api.KindSend
	if o.outbox {
		kind = api.KindOutbox
	} else if o.forceFrom != command.FromFlag { // ignore a configured --force without --outbox
		o.to.Force = false
	}
	if err := o.job.accept(&o.to); err != nil {
		return err
	}
	to, err := o.target(c, kind)
	if err != nil {
		return err
	}
	if o.lines.enabled {
		return o.sendLines(ctx, c, kind, to, 1)
	}
	d, err := o.message(c, kind, to, 1)
	if err != nil {
		return err
	}
	if o.outbox {
		return o.store(ctx, c, d)
	}
	return o.withReceiver(ctx, c, d, func(ctx context.Context, m admin.Cluster) error {
		start := time.Now()
		r, err := m.Deliver(ctx, d)
		if err != nil {
			return err
		}
		took, node := time.Since(start), cmp.Or(r.Member, to.Node)
		if o.json {
			return c.PrintJSON(sentOf(d, r, took))
		}
		c.Notice("handled by %s in %s", node, short(took))
		return nil
	})
}
