package cli

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/runner"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/urfave/cli/v2"
)

func (p *program) subscribeCommand() *cli.Command {
	return &cli.Command{
		Name: "subscribe", Aliases: []string{"sub"}, Category: "Messages", ArgsUsage: "PATTERN",
		Usage: "print or handle what any node publishes on matching topics",
		Description: `A final star matches the rest of a topic, like > in NATS: 'orders.*'. Any other star matches
one token: 'orders.*.new'. Quote the pattern, or the shell may expand it.

Once "subscribed" is printed, all publishers know. Each one's messages come in order. A
subscriber that is 8 MiB behind loses the oldest, and is told how many.

With --group, each message goes to one member of the group that is free.

--exec, --worker and signals work as for "parley listen", but there is no reply. PARLEY_KIND
is publish, or kept for an earlier message of "parley publish --keep". When the agent or a
worker restarts, a new subscription begins, without the messages in between.`,
		CustomHelpTemplate: `
$ parley subscribe 'orders.*' # until Ctrl-C
$ parley subscribe 'orders.*.new' --json # until Ctrl-C
$ parley subscribe orders.new --group billing --exec 'cat >> orders.log' &`,
		Flags: slices.Concat([]cli.Flag{
			withAliases(list("group", "g", "share the messages with the other subscribers in this `GROUP`"), "queue"),
			text("exec", "e", "run this shell `COMMAND` for each message", ""),
			text("worker", "", "pass the messages to this long-lived shell `COMMAND` as lines of JSON", ""),
			integer("parallel", "p", "with --group: run up to `N` commands at a time (default: 4, and 1 with --worker)", 0),
			integer("count", "c", "end after `N` messages; 0: never", 0),
			period("grace", "", "after SIGTERM, handle the queued messages within this `TIME`", defaultGrace),
			boolean("raw", "r", "print only the bodies, each followed by a newline"),
			boolean("wait", "w", "if the agent does not run yet, wait for it"),
			jsonFlag(),
		}, agentAddressFlags()),
		Action: p.verb("subscribe", 1, -1, withoutServer((*call).subscribe)),
	}
}

func (c *call) subscribe() error {
	if c.NArg() > 1 && c.Bool("wait") && slices.ContainsFunc(c.Args().Slice(), isDuration) {
		return usage(`--wait takes no time, it waits for the agent; to end after a time write "timeout 5s parley subscribe PATTERN"`)
	}
	if c.NArg() > 1 {
		return usage("subscribe takes one PATTERN and got %d; put a star in quotes, and run one subscribe for each pattern", c.NArg())
	}
	if c.Bool("raw") && c.Bool("json") {
		return usage("--raw and --json are two formats; give one of them")
	}
	spec, err := readHandlerSpec(c.Context)
	if err != nil {
		return usage("--%v", err)
	}
	if err := spec.subscribeTo(c.Args().First(), c.IsSet("parallel")); err != nil {
		return usage("%v", err)
	}
	return c.follow(spec)
}

func isDuration(s string) bool {
	_, err := time.ParseDuration(s)
	return err == nil
}

// subscribeTo makes s a subscription.
func (s *handlerSpec) subscribeTo(pattern string, parallelGiven bool) error {
	switch {
	case len(s.topics) > 0:
		return errors.New("topic is for messages sent to this node, subscribe for published ones; write a handler for each")
	case len(s.groups) > 1:
		return errors.New("a subscription has at most one group")
	case len(s.groups) == 0 && parallelGiven && s.parallel > 1:
		return errors.New("parallel needs a group; without one, messages are handled in order")
	case len(s.groups) == 0:
		s.parallel = 1
	}
	s.topics, s.subscribes = []string{pattern}, true
	return pubsub.CheckPattern(pattern)
}

// sourceAt returns the messages of a listener or a subscriber.
func sourceAt(agent api.Agent, subscribes bool) runner.Source {
	if subscribes {
		return subscriptions{agent}
	}
	return agent
}

type subscriptions struct{ api.Agent }

func (s subscriptions) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return s.Subscribe(ctx, opts)
}

// subscribedText announces a subscription. It explains a final star, which is one token in NATS.
func subscribedText(agent string, opts api.ListenOptions) string {
	text := fmt.Sprintf("subscribed at %s to %s", agent, scopeText(opts.Topics, opts.Groups))
	if strings.HasSuffix(opts.Topics[0], "*") {
		text += " (the final * matches dots too)"
	}
	return text
}

func (c *call) printBody(m api.Message) error { return c.writeBody(append(m.Body, '\n')) }
