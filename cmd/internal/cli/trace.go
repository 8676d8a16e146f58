package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) traceCommand() *cli.Command {
	return &cli.Command{
		Name: "trace", Category: "Messages", ArgsUsage: "NODE [BODY]",
		Usage: "send one message and show the time of each step",
		Description: `The message is a real one, empty unless there is a BODY or --file, and the exit code is that
of "parley send". Failed dials, relays and retries are steps, too. The step "reply" covers the
network and the handler; "lookup" shows how long the network alone takes.

--dry-run delivers nothing. It takes the same way with a ping, and asks the node's agent
whether its policy and its listeners would accept the topic.`,
		CustomHelpTemplate: `
$ parley trace node2 "hello"
$ parley trace node2 --dry-run`,
		Flags: mailFlags(append(bodyFlags(), boolean("dry-run", "", "check the way and the listener, and deliver nothing"),
			boolean("wait", "w", "wait up to --timeout for the local agent and the node"), ownerFlag(), jsonFlag())...),
		BashComplete: p.completeNodes,
		Action:       p.verb("trace", 1, 2, (*call).trace),
	}
}

func (c *call) trace() error {
	to, err := c.target()
	var body []byte
	if err == nil && (c.NArg() > 1 || c.String("file") != "") {
		body, err = c.body(1)
	}
	if err != nil {
		return err
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			r, err := m.Deliver(ctx, api.Delivery{Kind: api.KindSend, Target: to, Body: body, Trace: true, DryRun: c.Bool("dry-run")})
			if len(r.Steps) == 0 {
				return err
			}
			return cmp.Or(c.printSteps(r.Steps), err)
		})
	})
}

// tracedStep is one step in JSON.
type tracedStep struct {
	Step   string  `json:"step"`
	Took   float64 `json:"time_ms"`
	Total  float64 `json:"total_ms"`
	Detail string  `json:"detail,omitempty"`
	Error  string  `json:"error,omitempty"`
}

func (c *call) printSteps(steps []api.Step) error {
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
		if !c.Bool("json") {
			rows = append(rows, []cell{{s.Name, bold}, {short(took), plain}, {short(s.End), plain}, detail})
		} else if err := c.line(tracedStep{s.Name, millis(took), millis(s.End), s.Detail, s.Error}); err != nil {
			return err
		}
	}
	if !c.Bool("json") {
		c.table(rows)
	}
	return nil
}
