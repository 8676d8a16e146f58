package cli

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/runner"
	"github.com/parley-mesh/parley/pubsub"
)

func subscribeCommand() *command.Command {
	return &command.Command{
		Name: "subscribe", Aliases: []string{"sub"}, Category: "Messages", Args: "PATTERN...", MaxArgs: command.Many,
		Summary: "print or handle what any node publishes on a topic",
		Description: `A subscriber gets what "parley publish" publishes. It does not get what is sent to its
node: use "parley listen" for that.

A final star matches the rest of a topic, like > in NATS: 'orders.*'. Any other star matches
one part between dots: 'orders.*.new'. Quote the pattern, or the shell may expand it.

Once "subscribed" is printed, every publisher sends to it. The messages of one publisher come in order. A
subscriber that is 8 MiB behind loses the oldest, and is told how many.

Without --group there may be several patterns. A message that matches more than one comes
once.

With --group, the subscribers of that name form a subscription group, and each message goes
to one of them that is free. It is not a @GROUP that "parley send" can address.

--exec, --worker and signals work as for "parley listen", but there is no reply. PARLEY_KIND
is publish, or kept for an earlier message of "parley publish --keep". Messages wait while a
worker restarts. When the agent restarts, a new subscription begins, without the messages
in between.`,
		Examples: `
$ parley subscribe 'orders.*' # until Ctrl-C
$ parley subscribe 'orders.*.new' --json # until Ctrl-C
$ parley subscribe --raw 'orders.*' alerts # until Ctrl-C
$ parley subscribe orders.new --group billing --exec 'cat >> orders.log' &`,
		Options: command.New[subscribeOptions],
	}
}

type subscribeOptions struct {
	followOptions
	patterns []string // of --topic
}

func (o *subscribeOptions) Flags(f *command.Flags) {
	f.List(&o.patterns, "topic", "`TOPIC` or pattern, in place of an argument; repeatable").Alias("t").CommandLineOnly()
	f.List(&o.groups, "group", "share the messages with the other subscribers in the subscription group `NAME`").Alias("g", "queue")
	f.String(&o.exec, "exec", "run this shell `COMMAND` for each message").Alias("e").Verbatim()
	f.String(&o.worker, "worker", "pass the messages to this long-lived shell `COMMAND` as lines of JSON").Verbatim()
	f.Int(&o.parallel, "parallel", "with --group: run up to `N` commands at a time (default: 4, and 1 with --worker)").
		Alias("p").Source(&o.parallelFrom)
	o.timeoutFlag(f)
	f.Int(&o.count, "count", "end after `N` messages; 0: never").Alias("c")
	f.Duration(&o.grace, "grace", "after SIGTERM, handle the queued messages within this `TIME`").Default(defaultGrace)
	o.followOptions.Flags(f)
}

func (o *subscribeOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := rejectServer(c, o.Socket); err != nil {
		return err
	}
	const endAfter = `to end after a time write "timeout 5s parley subscribe PATTERN"`
	switch {
	case len(c.Args) > 1 && o.wait && slices.ContainsFunc(c.Args, isDuration):
		return usage("--wait takes no time, it waits for the agent; %s", endAfter)
	case o.limitsNoCommand():
		return usage("--timeout limits the command of --exec or --worker, and there is none; %s", endAfter)
	}
	spec, err := o.spec()
	if err != nil {
		return usage("--%v", err)
	}
	if err := o.subscribeToAll(&spec, c.Args); err != nil {
		return err
	}
	return o.follow(ctx, c, spec, func(agent string) {
		note := ""
		if slices.ContainsFunc(spec.Topics, func(p string) bool { return strings.HasSuffix(p, "*") }) { // in NATS it is one token
			note = " (the final * matches dots too)"
		}
		c.Say("subscribed at %s to %s%s", agent, spec.Scope, note)
	})
}

// subscribeToAll makes s a subscription to the patterns of args and --topic.
func (o *subscribeOptions) subscribeToAll(s *runner.Spec, args []string) error {
	patterns := slices.Concat(args, o.patterns)
	switch {
	case len(patterns) == 0:
		return usage(`subscribe needs PATTERN; "parley help subscribe" has examples`)
	case len(args) > 1 && areFiles(args):
		return usage("the %d patterns are names of files, as if the shell had expanded a star; put it in quotes, or give each with --topic", len(args))
	case len(patterns) > 1 && len(s.Groups) > 0:
		return usage("with --group, subscribe takes one PATTERN and got %d; run one subscribe for each pattern", len(patterns))
	case len(patterns) > api.MaxPatterns:
		return usage("subscribe takes up to %d patterns and got %d; a star matches many topics", api.MaxPatterns, len(patterns))
	}
	if err := o.subscribeTo(s, patterns[0]); err != nil {
		return usage("%v", err)
	}
	for _, p := range patterns[1:] {
		if err := pubsub.CheckPattern(p); err != nil {
			return usage("%v", err)
		}
	}
	s.Topics = patterns
	return nil
}

func areFiles(paths []string) bool {
	return !slices.ContainsFunc(paths, func(path string) bool {
		_, err := os.Lstat(path)
		return err != nil
	})
}

func isDuration(s string) bool {
	_, err := time.ParseDuration(s)
	return err == nil
}
