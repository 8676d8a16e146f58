package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/demo"
	"github.com/parley-mesh/parley/internal/control/api"
)

func demoCommand() *command.Command {
	return &command.Command{
		Name: "demo", Category: "Nodes",
		Summary: "run a short demo with three nodes on this machine",
		Description: `Runs three real nodes in this process, on free loopback ports. They join, send, request and
broadcast. Then one is killed and the others leave. The exit code is 1 if a step fails.`,
		Examples: "$ parley demo\n$ parley demo --verbose",
		Options:  command.New[demoOptions],
	}
}

type demoOptions struct{ verbose bool }

func (o *demoOptions) Flags(f *command.Flags) {
	f.Config()
	f.Bool(&o.verbose, "verbose", "also show the nodes' logs")
}

func (o *demoOptions) Run(ctx context.Context, c *command.Invocation) error {
	return command.Interruptible(ctx, func(ctx context.Context) error {
		err := demo.Run(ctx, demo.Options{Out: c.Stdout, Color: colours(c), Logger: verboseLog(c, o.verbose)})
		switch {
		case err != nil && ctx.Err() != nil:
			return api.NewFault(api.CodeCanceled, "", "the demo was interrupted, and its nodes have stopped", err)
		case err != nil:
			return api.NewFault(api.CodeInternal, "", "the demo failed: "+err.Error()+`; run "parley demo --verbose" for details`, err)
		}
		return nil
	})
}
