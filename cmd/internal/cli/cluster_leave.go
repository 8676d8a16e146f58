package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/admin"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func leaveCommand() *command.Command {
	return &command.Command{
		Name: "leave", Category: "Cluster", ArgumentFlag: "agent",
		Summary: "gracefully shut down the local agent",
		Description: `The agent finishes the messages in flight, leaves the cluster, and exits with code 0. Other
nodes list it as left, not as failed. When this command returns, you can start the agent again.
Unless you set --timeout, the command waits for as long as the agent's --grace requires.`,
		Examples: `
$ parley leave
$ parley leave --agent node2`,
		Options: command.New[leaveOptions],
	}
}

type leaveOptions struct{ localOptions }

func (o *leaveOptions) Flags(f *command.Flags) {
	o.AgentOptions.Flags(f)
	f.Timeout(&o.timeout).Default(10 * time.Second)
}

func (o *leaveOptions) Run(ctx context.Context, c *command.Invocation) error {
	if !c.Settings()["timeout"].From.Given() {
		return command.Interruptible(ctx, func(ctx context.Context) error { return o.leaveWithinGrace(ctx, c) })
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		if err := a.Leave(ctx); err != nil {
			return err
		}
		// The next agent needs the socket.
		if err := a.WaitGone(ctx); err != nil {
			return err
		}
		c.Say("left")
		return nil
	})
}

// leaveWithinGrace applies the default timeout to each step, so that an unresponsive agent is still noticed, and
// extends it once if the agent reports that its shutdown takes longer.
func (o *leaveOptions) leaveWithinGrace(ctx context.Context, c *command.Invocation) error {
	within := func(timeout time.Duration, do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return do(ctx)
	}
	var a *admin.Client
	if err := within(o.timeout, func(ctx context.Context) (err error) { a, err = o.agent(ctx, c); return err }); err != nil {
		return err
	}
	defer a.Close()
	err := within(o.timeout, a.Leave)
	if longest, ok := api.TimeToLeave(err); ok {
		c.Say("the agent is still finishing its work; waiting up to %s", longest)
		if err = within(longest, a.Leave); err != nil && faultOf(err).Code == api.CodeUnreachable {
			err = nil // it exited between the two calls
		}
	}
	if err == nil {
		err = within(o.timeout, a.WaitGone)
	}
	if err == nil {
		c.Say("left")
	}
	return err
}
