package cli

import (
	"context"
	"time"

	"github.com/urfave/cli/v2"
)

func (p *program) leaveCommand() *cli.Command {
	return &cli.Command{
		Name: "leave", Category: "Cluster",
		Usage: "make the local agent leave the cluster and end",
		Description: `The agent finishes the messages under way, leaves the cluster and ends with exit
code 0. Other nodes list it as left, not as failed. When this verb returns, the agent can
be started again.`,
		CustomHelpTemplate: `
$ parley leave
$ parley leave --agent node2`,
		Flags: append(agentAddressFlags(),
			period("timeout", "T", "give up after this `TIME`", 10*time.Second)),
		Action: p.verb("leave", 0, 0, func(c *call) error {
			return c.timed(func(ctx context.Context) error {
				a, err := c.agent()
				if err != nil {
					return err
				}
				defer a.Close()
				if err := a.Leave(ctx); err != nil {
					return err
				}
				// The next agent needs the socket.
				if err := a.WaitGone(ctx); err != nil {
					return err
				}
				c.say("left")
				return nil
			})
		}),
	}
}
