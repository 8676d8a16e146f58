package cli

import (
	"context"
	"os"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/humantime"
	"github.com/parley-mesh/parley/pubsub"
)

func subscribeCommand() *command.Command {
	return &command.Command{
		Name: "subscribe", Aliases: []string{"sub"}, Category: "Messages", Args: "PATTERN...", MaxArgs: command.Many,
		Summary: "print or handle what any node publishes on a topic",
		Description: `Receives the messages of "parley publish". For messages sent to this node, use
"parley listen".

A final * matches the rest of a topic, like > in NATS: 'orders.*'. Any other * matches one
dot-separated part: 'orders.*.new'. Quote patterns so that the shell does not expand them.
Without --group you can give several patterns, and a message that matches more than one is
delivered once.

Once "subscribed" is printed, every publisher knows the subscription. Messages from one
publisher arrive in order. A subscriber that falls 8 MiB behind slows the publishers down. If
it stalls or would delay other subscribers, it loses the oldest messages, and is told how many.

With --group, subscribers with the same group name share the messages: each goes to one free
member. A subscription group is not a @GROUP that "parley send" can address.

--exec, --worker and signals work as in "parley listen", but there is no reply. PARLEY_KIND
is publish, or kept for a retained message. Messages wait while a worker restarts, but those
published while the agent restarts are lost.`,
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
	patterns []string
}

func (o *subscribeOptions) Flags(f *command.Flags) {
	f.List(&o.patterns, "topic", "`TOPIC` or pattern, instead of an argument; repeatable").Alias("t").CommandLineOnly()
	f.List(&o.groups, "group", "share the messages with the other subscribers in the subscription group `NAME`").Alias("g", "queue")
	f.String(&o.exec, "exec", "run the shell `COMMAND` for each message").SuggestFor(execGuesses...).Alias("e").Verbatim().NotEmpty()
	f.String(&o.worker, "worker", "pass the messages as JSON lines to the long-running shell `COMMAND`").Verbatim().NotEmpty()
	f.Int(&o.parallel, "parallel", "with --group: run up to `N` commands concurrently (default: 4, or 1 with --worker)").
		Alias("p").Source(&o.parallelFrom)
	o.timeoutFlag(f)
	f.Int(&o.count, "count", "exit after `N` messages; 0: no limit").Alias("c")
	f.Duration(&o.grace, "grace", "after SIGTERM, allow `TIME` to handle the queued messages").Default(defaultGrace)
	o.followOptions.Flags(f)
}

func (o *subscribeOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := rejectServer(c, o.Socket); err != nil {
		return err
	}
	const endAfter = `to exit after a while, use "timeout 5s parley subscribe PATTERN"`
	switch {
	case len(c.Args) > 1 && o.wait && slices.ContainsFunc(c.Args, isDuration):
		return usage("--wait waits for the agent and does not accept a duration; %s", endAfter)
	case o.hasTimeoutWithoutCommand():
		return usage("--timeout applies only to the command of --exec or --worker; %s", endAfter)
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
		// NATS users expect * to match a single token.
		if slices.ContainsFunc(spec.Topics, func(p string) bool { return strings.HasSuffix(p, "*") }) {
			note = " (the final * matches dots too)"
		}
		c.Notice("subscribed at %s to %s%s", agent, spec.Scope, note)
	})
}

func (o *subscribeOptions) subscribeToAll(s *runner.Spec, args []string) error {
	patterns := slices.Concat(args, o.patterns)
	switch {
	case len(patterns) == 0:
		return usage("missing argument; usage: parley subscribe PATTERN...")
	case len(args) > 1 && areFiles(args):
		return usage("the %d patterns are file names, so the shell probably expanded a *; quote the pattern, or pass each one with --topic", len(args))
	case len(patterns) > 1 && len(s.Groups) > 0:
		return usage("with --group, subscribe accepts one PATTERN, but got %d; run a separate subscribe for each pattern", len(patterns))
	case len(patterns) > api.MaxPatterns:
		return usage("subscribe accepts up to %d patterns, but got %d; use * to match many topics", api.MaxPatterns, len(patterns))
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
	_, ok := humantime.ParseDuration(s)
	return ok
}
