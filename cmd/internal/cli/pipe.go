package cli

import (
	"context"
	"io"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/text/display"
)

func pipeCommand() *command.Command {
	return &command.Command{
		Name: "pipe", Category: "Messages", Args: "[NODE]", MaxArgs: 1,
		Summary: "stream standard input and output to and from another node",
		Description: `Without NODE, the command waits for a peer. With NODE, it connects to the pipe that is waiting
there on the same topic, or on one member of a @GROUP. Bytes flow in both directions, in
order and without loss. When one side's input ends, the other side's output closes. A pipe
survives connection outages of up to 30 seconds.

Exit code 0 means that the peer's agent acknowledged all input and that all output was
written locally. Only the peer's exit code shows whether it wrote everything. For confirmed
file transfers, use "parley cp".`,
		Examples: `
$ parley pipe --agent node2 </dev/null >received.txt &
$ echo hello | parley pipe --wait node2`,
		Options: command.New[pipeOptions],
	}
}

type pipeOptions struct{ messageOptions }

func (o *pipeOptions) Flags(f *command.Flags) {
	f.String(&o.to.Topic, "topic", "`TOPIC` that both ends use").Alias("t").Default("pipe")
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent, the node and its pipe").Alias("w")
	o.ownerFlag(f)
	o.localOptions.Flags(f) // no --join, because a temporary node does not support streams
	f.CompleteArgs(o.completeNodes)
}

func (o *pipeOptions) Run(ctx context.Context, c *command.Invocation) error {
	to := o.to
	to.Node, to.Wait = c.Arg(0), o.wait
	if err := checkReceiver(to.Node); err != nil && to.Node != "" {
		return err
	}
	if err := checkTopicFlag(to.Topic); err != nil {
		return err
	}
	if o.timeout <= 0 {
		return usage("--timeout is %v; it must be positive", o.timeout)
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	return command.Interruptible(ctx, func(ctx context.Context) error {
		if to.Node == "" {
			c.Notice("waiting for a pipe on topic %s", display.Line(to.Topic))
		}
		return a.Pipe(ctx, to, o.timeout, io.NopCloser(c.Stdin), c.Stdout, func(node string) { c.Notice("joined with %s", node) })
	})
}
