package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func eventsCommand() *command.Command {
	return &command.Command{
		Name: "events", Category: "Cluster", ArgumentFlag: "agent",
		Summary: "watch nodes join, change, leave and fail",
		Description: `Prints one line for each membership event until it is interrupted.

   joined    a node joined or rejoined
   updated   a node's tags, services or address changed
   left      a node left gracefully
   failed    a node stopped responding
   conflict  another running node has this agent's name; the older one stops
   lagged    events were dropped because they were not read in time`,
		Examples: `
$ parley events # until Ctrl-C
$ parley events --json | jq -r 'select(.type == "failed") | .member.name' # until Ctrl-C`,
		Options: command.New[eventsOptions],
	}
}

type eventsOptions struct {
	localOptions
	count int
	json  bool
}

func (o *eventsOptions) Flags(f *command.Flags) {
	o.AgentOptions.Flags(f)
	f.Int(&o.count, "count", "exit after `N` events; 0: no limit").Alias("c")
	f.JSON(&o.json)
}

func (o *eventsOptions) Run(ctx context.Context, c *command.Invocation) error {
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	if o.count < 0 {
		return usage("--count must be at least 0")
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		n, events := 0, a.Events(ctx)
		c.Say("watching the cluster; press Ctrl-C to stop")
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
