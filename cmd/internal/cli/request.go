package cli

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) requestCommand() *cli.Command {
	return &cli.Command{
		Name: "request", Category: "Messages", ArgsUsage: "NODE [BODY]",
		Usage: "send a message to a node and print its reply",
		Description: `A file or pipe gets exactly the bytes of the reply. A terminal gets them with control
characters escaped and a final newline.

The reply comes from "parley listen --exec COMMAND" at the node, or from a program that
embeds Parley. Without either, the exit code is 7.

NODE may be a group, such as @workers: one free member replies, and standard error names it.`,
		CustomHelpTemplate: `
$ parley request node2 "what time is it?"
$ parley request node2 --topic thumbnail --file cat.jpg > cat-small.jpg
$ parley request --join 10.0.0.5:7946 --identity alice node2 status`,
		Flags:        mailFlags(append(bodyFlags(), append(onceFlags(), ownerFlag(), idempotentFlag(), headerFlag(), waitFlag())...)...),
		BashComplete: p.completeNodes,
		Action:       p.verb("request", 1, 2, withoutServer((*call).request)),
	}
}

func (c *call) request() error {
	to, err := c.target()
	if err != nil {
		return err
	}
	if err := c.checkOnce(&to); err != nil {
		return err
	}
	body, err := c.body(1)
	if err != nil {
		return err
	}
	d, err := c.delivery(api.KindRequest, to, body)
	if err != nil {
		return err
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			r, err := m.Deliver(ctx, d)
			if err != nil {
				return err
			}
			if to.Group() != "" {
				c.say("handled by %s", cmp.Or(r.Member, to.Node))
			}
			return c.writeBody(r.Reply)
		})
	})
}
