package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func traceCommand() *command.Command {
	return &command.Command{
		Name: "trace", Category: "Messages", Args: "NODE [BODY]", MinArgs: 1, MaxArgs: 2,
		Summary: "send one message and show the time of each step",
		Description: `Sends a real message, which is empty unless you pass BODY or --file, and exits with the same
code as "parley send". Failed dials, relays and retries appear as steps. The "reply" step
covers the network and the handler, and "lookup" shows the network latency alone.

--dry-run delivers nothing. It sends a ping over the same route, and asks the node's agent
whether its policy and listeners would accept the topic.`,
		Examples: `
$ parley trace node2 "hello"
$ parley trace node2 --dry-run`,
		Options: command.New[traceOptions],
	}
}

type traceOptions struct {
	messageOptions
	dryRun bool
}

func (o *traceOptions) Flags(f *command.Flags) {
	o.topicFlag(f)
	o.fileFlag(f)
	f.Bool(&o.dryRun, "dry-run", "check the route and the listener without delivering a message")
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent and the node").Alias("w")
	o.ownerFlag(f)
	o.headerFlag(f)
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *traceOptions) Run(ctx context.Context, c *command.Invocation) error {
	to, err := o.target(c, api.KindSend)
	if err != nil {
		return err
	}
	d, err := o.emptyMessage(api.KindSend, to)
	if err != nil {
		return err
	}
	d.Trace, d.DryRun = true, o.dryRun
	if len(c.Args) > 1 || o.file != "" {
		d.Body, err = messageBody(c, 1, o.file)
		if err != nil {
			return err
		}
	}
	return o.withReceiver(ctx, c, d, func(ctx context.Context, m admin.Cluster) error {
		r, err := m.Deliver(ctx, d)
		if len(r.Steps) == 0 {
			return err
		}
		return cmp.Or(o.printSteps(c, r.Steps), err)
	})
}

// tracedStep is the JSON record of one step.
type tracedStep struct {
	Step   string  `json:"step"`
	Took   float64 `json:"time_ms"`
	Total  float64 `json:"total_ms"`
	Detail string  `json:"detail,omitempty"`
	Error  string  `json:"error,omitempty"`
}

func (o *traceOptions) printSteps(c *command.Invocation, steps []api.Step) error {
	rows := [][]cell{{{"STEP", faint}, {"TOOK", faint}, {"TOTAL", faint}, {"DETAIL", faint}}}
	var begun time.Duration
	for _, s := range steps {
		took, detail := s.End-begun, cell{s.Detail, plain}
		begun = s.End
		if s.Error != "" && s.Detail != "" {
			detail = cell{s.Detail + ": " + s.Error, red}
		} else if s.Error != "" {
			detail = cell{s.Error, red}
		}
		if !o.json {
			rows = append(rows, []cell{{s.Name, bold}, {short(took), plain}, {short(s.End), plain}, detail})
		} else if err := c.PrintJSON(tracedStep{s.Name, millis(took), millis(s.End), s.Detail, s.Error}); err != nil {
			return err
		}
	}
	if !o.json {
		printTable(c, rows)
	}
	return nil
}
