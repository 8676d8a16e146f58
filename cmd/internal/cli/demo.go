package cli

import (
	"context"
	"log/slog"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/demo"
	"github.com/urfave/cli/v2"
)

func (p *program) demoCommand() *cli.Command {
	return &cli.Command{
		Name: "demo", Category: "Nodes",
		Usage: "watch three nodes work on this machine for a few seconds",
		Description: `The demo runs three real nodes in this process, on free loopback ports. They join, send,
request and broadcast. Then one is killed and the others leave. The exit code is 1 if a
step fails.`,
		CustomHelpTemplate: "\n$ parley demo\n$ parley demo --verbose",
		Flags:              append(configFlags(), boolean("verbose", "", "show the nodes' logs too")),
		Action: p.verb("demo", 0, 0, func(c *call) error {
			log := slog.New(slog.DiscardHandler)
			if c.Bool("verbose") {
				log = slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
			}
			return c.interruptible(func(ctx context.Context) error {
				err := demo.Run(ctx, demo.Options{Out: c.Stdout, Color: c.colours(c.Stdout), Logger: log})
				switch {
				case err != nil && ctx.Err() != nil:
					return api.NewFault(api.CodeCanceled, "", "the demo was interrupted; its nodes are gone", err)
				case err != nil:
					return api.NewFault(api.CodeInternal, "", "the demo failed: "+err.Error()+"; \"parley demo --verbose\" shows more", err)
				}
				return nil
			})
		}),
	}
}
