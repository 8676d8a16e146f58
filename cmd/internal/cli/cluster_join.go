package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func joinCommand() *command.Command {
	return &command.Command{
		Name: "join", Category: "Cluster", Args: "HOST[:PORT]...", MinArgs: 1, MaxArgs: command.Many,
		Summary: "make the local agent join another node's cluster",
		Description: `Connects the local agent to a node of another cluster, which merges the two clusters. The
default port is 7946. A host name stands for all of its addresses.`,
		Examples: `
$ parley join 10.0.0.5:7946
$ parley join --agent node1 --timeout 30s 10.0.0.5`,
		Options: command.New[joinOptions],
	}
}

type joinOptions struct {
	localOptions
	json bool
}

func (o *joinOptions) Flags(f *command.Flags) {
	o.localOptions.Flags(f)
	f.JSON(&o.json)
}

func (o *joinOptions) Run(ctx context.Context, c *command.Invocation) error {
	seeds, err := command.ParseSeeds(strings.Join(c.Args, ","))
	if err != nil {
		return usage("join: %v", err)
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		n, err := a.Join(ctx, seeds)
		if err != nil {
			return err
		}
		info, err := a.Info(ctx)
		if err != nil {
			return err
		}
		alive := info.Members.Alive
		if o.json {
			return c.PrintJSON(struct {
				Answered int `json:"answered"`
				Alive    int `json:"alive"`
			}{n, alive})
		}
		c.Notice("joined: %s answered, %s alive", counted(n, "address"), counted(alive, "node"))
		return nil
	})
}
