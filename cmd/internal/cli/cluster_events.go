package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
	"github.com/parley-mesh/parley/internal/control/api"
)

func eventsCommand() *command.Command {
	return &command.Command{
		Name: "events", Category: "Cluster", ArgumentFlag: "agent",
		Summary: "watch nodes join, change, leave and fail, or run a command when they do",
		Description: `Prints one line for each membership event until it is interrupted.

   joined    a node joined or rejoined
   updated   a node's tags, services or address changed
   left      a node left gracefully
   failed    a node stopped responding
   conflict  another running node has this agent's name; the older one stops
   lagged    events were dropped because they were not read in time

With --exec, COMMAND runs when a node joins, leaves, fails, or changes its tags or address.
It receives the events on standard input in the format of --json, and parley commands within
it use the same agent. Events are coalesced into batches, and runs never overlap.

COMMAND also runs at startup and after missed events, for example when the agent has
restarted. Its input is then a lagged event, followed by a joined, left or failed event for
every member. If COMMAND fails or exceeds --timeout, it is retried with the same events and
exponential backoff.

To let the agent run the command, add this table to its --config file:

   [[event-handler]]
   exec = "./update-backends"`,
		Examples: `
$ parley events # until Ctrl-C
$ parley events --json | jq -r 'select(.type == "failed") | .member.name' # until Ctrl-C
$ parley events --exec ./update-backends # until Ctrl-C
$ parley events --exec cat --count 1`,
		Options: command.New[eventsOptions],
	}
}

type eventsOptions struct {
	localOptions
	exec           string
	execFrom       command.Source
	runTimeout     time.Duration
	runTimeoutFrom command.Source
	count          int
	json           bool
}

func (o *eventsOptions) Flags(f *command.Flags) {
	o.AgentOptions.Flags(f)
	// --exec has no configuration key. Users would expect the agent to run a command set in [events], but the agent
	// ignores that table.
	f.String(&o.exec, "exec", "run the shell `COMMAND` for each batch of events instead of printing them").SuggestFor(execGuesses...).
		Alias("e").Verbatim().CommandLineOnly().Source(&o.execFrom)
	f.Duration(&o.runTimeout, "timeout", "with --exec: stop a run that takes longer than `TIME`; 0: no limit").
		Default(eventhandler.DefaultTimeout).CommandLineOnly().Source(&o.runTimeoutFrom)
	f.Int(&o.count, "count", "exit after `N` events, or N successful runs of --exec; 0: no limit").Alias("c")
	f.JSON(&o.json)
}

func (o *eventsOptions) Run(ctx context.Context, c *command.Invocation) error {
	if o.count < 0 {
		return usage("--count must be at least 0")
	}
	if o.execFrom.Given() {
		return o.runCommand(ctx, c)
	}
	if o.runTimeoutFrom.Given() {
		return usage(`--timeout applies only to the command of --exec; to stop watching after a while, use "timeout 5s parley events"`)
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	return command.Interruptible(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		n, events := 0, a.Events(ctx)
		c.Notice("watching the cluster; press Ctrl-C to stop")
		for e, err := range events {
			if err != nil {
				return err
			}
			if err := o.print(c, e); err != nil {
				return err
			}
			n++
			if n == o.count {
				break
			}
		}
		return nil
	})
}

func (o *eventsOptions) print(c *command.Invocation, e api.Event) error {
	if o.json {
		return c.PrintJSON(e)
	}
	at := cell{e.Time.Format("2006-01-02T15:04:05.000Z07:00"), faint}
	if e.Member == nil {
		printTable(c, [][]cell{{at, {e.Type, yellow}, {sprintf("%d events were missed", e.Lost), plain}}})
		return nil
	}
	printTable(c, [][]cell{{at, {sprintf("%-7s", e.Type), statusColour(e.Type)}, {e.Member.Name, bold}, {e.Member.Addr, plain}, {tagText(e.Member.Tags), plain}}})
	return nil
}
