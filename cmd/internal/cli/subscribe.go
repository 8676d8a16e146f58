package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func subscribeCommand() *command.Command {
	return &command.Command{
		Name: "subscribe", Aliases: []string{"sub"}, Category: "Messages", Args: "PATTERN", MinArgs: 1, MaxArgs: command.Many,
		Summary: "print or handle what any node publishes on matching topics",
		Description: `A final star matches the rest of a topic, like > in NATS: 'orders.*'. Any other star matches
one token: 'orders.*.new'. Quote the pattern, or the shell may expand it.

Once "subscribed" is printed, all publishers know. Each one's messages come in order. A
subscriber that is 8 MiB behind loses the oldest, and is told how many.

With --group, each message goes to one member of the group that is free.

--exec, --worker and signals work as for "parley listen", but there is no reply. PARLEY_KIND
is publish, or kept for an earlier message of "parley publish --keep". Messages wait while a
worker restarts. When the agent restarts, a new subscription begins, without the messages
in between.`,
		Examples: `
$ parley subscribe 'orders.*' # until Ctrl-C
$ parley subscribe 'orders.*.new' --json # until Ctrl-C
$ parley subscribe orders.new --group billing --exec 'cat >> orders.log' &`,
		Options: command.New[subscribeOptions],
	}
}

type subscribeOptions struct {
	followOptions
	raw bool
}

func (o *subscribeOptions) Flags(f *command.Flags) {
	f.List(&o.groups, "group", "share the messages with the other subscribers in this `GROUP`").Alias("g", "queue")
	f.String(&o.exec, "exec", "run this shell `COMMAND` for each message").Alias("e").Verbatim()
	f.String(&o.worker, "worker", "pass the messages to this long-lived shell `COMMAND` as lines of JSON").Verbatim()
	f.Int(&o.parallel, "parallel", "with --group: run up to `N` commands at a time (default: 4, and 1 with --worker)").
		Alias("p").Source(&o.parallelFrom)
	o.timeoutFlag(f)
	f.Int(&o.count, "count", "end after `N` messages; 0: never").Alias("c")
	f.Duration(&o.grace, "grace", "after SIGTERM, handle the queued messages within this `TIME`").Default(defaultGrace)
	f.Bool(&o.raw, "raw", "print only the bodies, each followed by a newline").Alias("r")
	o.followOptions.Flags(f)
}

func (o *subscribeOptions) Run(ctx context.Context, c *command.Call) error {
	if err := rejectServer(c, o.Socket); err != nil {
		return err
	}
	const endAfter = `to end after a time write "timeout 5s parley subscribe PATTERN"`
	switch {
	case len(c.Args) > 1 && o.wait && slices.ContainsFunc(c.Args, isDuration):
		return usage("--wait takes no time, it waits for the agent; %s", endAfter)
	case len(c.Args) > 1:
		return usage("subscribe takes one PATTERN and got %d; put a star in quotes, and run one subscribe for each pattern", len(c.Args))
	case o.raw && o.json:
		return usage("--raw and --json are two formats; give one of them")
	case o.limitsNoCommand():
		return usage("--timeout limits the command of --exec or --worker, and there is none; %s", endAfter)
	}
	spec, err := o.spec()
	if err != nil {
		return usage("--%v", err)
	}
	if err := o.subscribeTo(&spec, c.Arg(0)); err != nil {
		return usage("%v", err)
	}
	print := messagePrinter(c, o.json)
	if o.raw {
		print = func(m api.Message) error { return c.PrintBody(append(m.Body, '\n')) }
	}
	return o.follow(ctx, c, spec, print, func(agent string) {
		note := ""
		if strings.HasSuffix(spec.Topics[0], "*") { // in NATS it is one token
			note = " (the final * matches dots too)"
		}
		c.Say("subscribed at %s to %s%s", agent, spec.Scope, note)
	})
}

func isDuration(s string) bool {
	_, err := time.ParseDuration(s)
	return err == nil
}
