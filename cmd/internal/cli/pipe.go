package cli

import (
	"context"
	"io"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

func (p *program) pipeCommand() *cli.Command {
	return &cli.Command{
		Name: "pipe", Category: "Messages", ArgsUsage: "[NODE]",
		Usage: "connect standard input and output to a pipe at another node",
		Description: `Without NODE the command waits for a peer. With NODE it connects to the pipe that waits
there on the same topic. Bytes flow both ways at once, in order and without gaps. The end of
one side's input ends the other's output. A pipe survives broken connections of up to 30
seconds. With @GROUP for NODE, it connects to one member at which a pipe waits.

Exit code 0 means that the peer's agent has acknowledged all input, and all output is
written here. Only the peer's own exit code tells whether it wrote everything. "parley cp"
confirms that for files.`,
		CustomHelpTemplate: `
$ parley pipe --agent node2 </dev/null >received.txt &
$ echo hello | parley pipe --wait node2`,
		Flags: append([]cli.Flag{
			text("topic", "t", "`TOPIC` that both ends use", "pipe"),
			boolean("wait", "w", "wait for the local agent, the node and its pipe, within --timeout"),
			ownerFlag(), timeoutFlag(),
		}, agentAddressFlags()...),
		BashComplete: p.completeNodes,
		Action:       p.verb("pipe", 0, 1, (*call).pipe),
	}
}

func (c *call) pipe() error {
	to := api.Target{Node: c.Args().First(), Topic: c.String("topic"), Wait: c.Bool("wait"), Owner: c.String("owner")}
	if err := codec.ValidTarget(to.Node); to.Node != "" && err != nil {
		return usage("%s cannot be the name of a node or group: %v; \"parley members\" lists the nodes", quote(to.Node), err)
	}
	if err := codec.ValidTopic(to.Topic); err != nil {
		return usage("--topic: %v", err)
	}
	within := c.Duration("timeout")
	if within <= 0 {
		return usage("--timeout is %v; it must be positive", within)
	}
	a, err := c.agent()
	if err != nil {
		return err
	}
	defer a.Close()
	return c.interruptible(func(ctx context.Context) error {
		if to.Node == "" {
			c.say("waiting for a pipe on topic %s", display.Line(to.Topic))
		}
		return a.Pipe(ctx, to, within, io.NopCloser(c.Stdin), c.Stdout, func(node string) { c.say("joined with %s", node) })
	})
}
