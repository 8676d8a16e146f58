package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) joinCommand() *cli.Command {
	return &cli.Command{
		Name: "join", Category: "Cluster", ArgsUsage: "HOST[:PORT]...",
		Usage: "make the local agent join another node's cluster",
		Description: `One node of the other cluster is enough: the two clusters become one. The default port
is 7946. A host name stands for all of its addresses.`,
		CustomHelpTemplate: `
$ parley join 10.0.0.5:7946
$ parley join --agent node1 --timeout 30s 10.0.0.5`,
		Flags:  append(agentAddressFlags(), timeoutFlag(), jsonFlag()),
		Action: p.verb("join", 1, -1, (*call).join),
	}
}

func (c *call) join() error {
	seeds, err := parseSeeds(strings.Join(c.Args().Slice(), ","))
	if err != nil {
		return usage("join: %v", err)
	}
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		n, err := a.Join(ctx, seeds)
		if err != nil {
			return err
		}
		info, err := infoWithMembers(ctx, a)
		if err != nil {
			return err
		}
		alive := info.Members.Alive
		if c.Bool("json") {
			return c.line(struct {
				Answered int `json:"answered"`
				Alive    int `json:"alive"`
			}{n, alive})
		}
		c.say("joined: %s answered, %s alive", counted(n, "address"), counted(alive, "node"))
		return nil
	})
}
