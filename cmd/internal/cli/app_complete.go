package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func (o *clusterOptions) completeNodes(ctx context.Context, c *command.Invocation) []string {
	if len(c.Args) > 0 {
		return nil
	}
	return o.fromMembers(ctx, c, targetsOf)
}

func (o *localOptions) completeNodes(ctx context.Context, c *command.Invocation) []string {
	return (&clusterOptions{localOptions: *o}).completeNodes(ctx, c)
}

func (o *clusterOptions) completeGroups(ctx context.Context, c *command.Invocation) []string {
	return o.fromMembers(ctx, c, groupsOf)
}

func (o *clusterOptions) completeTargets(ctx context.Context, c *command.Invocation) []string {
	return o.fromMembers(ctx, c, targetsOf)
}

func targetsOf(m api.Member) []string { return append(groupsOf(m), m.Name) }

func (o *clusterOptions) fromMembers(ctx context.Context, c *command.Invocation, pick func(api.Member) []string) (all []string) {
	for _, m := range o.membersToComplete(ctx, c) {
		all = append(all, pick(m)...)
	}
	return all
}

func (o *clusterOptions) membersToComplete(ctx context.Context, c *command.Invocation) (members []api.Member) {
	if ctx.Err() != nil {
		return nil
	}
	_ = o.connect(ctx, c, func(ctx context.Context, m admin.Cluster) (err error) {
		members, err = m.Members(ctx)
		return err
	})
	return members
}

func (o *localOptions) fromMembers(ctx context.Context, c *command.Invocation, pick func(api.Member) []string) []string {
	return (&clusterOptions{localOptions: *o}).fromMembers(ctx, c, pick)
}

func (o *localOptions) fromAgent(ctx context.Context, c *command.Invocation, ask func(*admin.Client) []string) []string {
	if ctx.Err() != nil {
		return nil
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return nil
	}
	defer a.Close()
	return ask(a)
}
