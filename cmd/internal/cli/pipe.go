package cli

import (
	"context"
	"io"

	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
)

func pipeCommand() *command.Command {
	return &command.Command{
		Name: "pipe", Category: "Messages", Args: "[NODE]", MaxArgs: 1,
		Summary: "connect standard input and output to a pipe at another node",
		Description: `Without NODE the command waits for a peer. With NODE it connects to the pipe that waits
there on the same topic. Bytes flow both ways at once, in order and without gaps. The end of
one side's input ends the other's output. A pipe survives broken connections of up to 30
seconds. With @GROUP for NODE, it connects to one member at which a pipe waits.

Exit code 0 means that the peer's agent has acknowledged all input, and all output is
written here. Only the peer's own exit code tells whether it wrote everything. "parley cp"
confirms that for files.`,
		Examples: `
$ parley pipe --agent node2 </dev/null >received.txt &
$ echo hello | parley pipe --wait node2`,
		Options: command.New[pipeOptions],
	}
}

type pipeOptions struct{ messageOptions }

func (o *pipeOptions) Flags(f *command.Flags) {
	f.String(&o.to.Topic, "topic", "`TOPIC` that both ends use").Alias("t").Default("pipe")
	f.Bool(&o.wait, "wait", "wait for the local agent, the node and its pipe, within --timeout").Alias("w")
	o.ownerFlag(f)
	o.localOptions.Flags(f) // a temporary node has no streams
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
			c.Say("waiting for a pipe on topic %s", display.Line(to.Topic))
		}
		return a.Pipe(ctx, to, o.timeout, io.NopCloser(c.Stdin), c.Stdout, func(node string) { c.Say("joined with %s", node) })
	})
}
