package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func leaveCommand() *command.Command {
	return &command.Command{
		Name: "leave", Dangerous: true, Category: "Cluster", ArgumentFlag: "agent",
		Summary: "gracefully shut down the local agent",
		Description: `The agent finishes the messages in flight, leaves the cluster, and exits with code 0. Other
nodes list it as left, not as failed. When this command returns, you can start the agent again.
Unless you set --timeout, the command waits for as long as the agent's --grace requires.
It reports any messages that remain in the outbox on disk.

Use --drain before you delete a machine. The agent then refuses new jobs, fails its readiness
check, and delivers all stored messages, including delayed ones, before it leaves. --timeout
limits that delivery, and defaults to 5m. If the time runs out, dead letters or unread results
remain, or you interrupt the command, the agent keeps running and accepts jobs again. A drain
covers a shared outbox only on its single host.`,
		Examples: `
$ parley leave
$ parley leave --agent node2`,
		Options: command.New[leaveOptions],
	}
}

type leaveOptions struct {
	localOptions
	drain bool
}

func (o *leaveOptions) Flags(f *command.Flags) {
	f.Bool(&o.drain, "drain", "refuse new jobs, and leave only once the outbox is empty").CommandLineOnly()
	o.AgentOptions.Flags(f)
	f.Timeout(&o.timeout).Default(10 * time.Second)
}

func (o *leaveOptions) Run(ctx context.Context, c *command.Invocation) error {
	if o.drain {
		return command.Interruptible(ctx, func(ctx context.Context) error { return o.drainAndLeave(ctx, c) })
	}
	if !c.Settings()["timeout"].From.Given() {
		return command.Interruptible(ctx, func(ctx context.Context) error { return o.leaveWithinGrace(ctx, c) })
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		remains, err := a.LeaveWithBacklog(ctx)
		if err != nil {
			return err
		}
		return finishLeave(ctx, c, a, remains)
	})
}

// leaveWithinGrace shuts the agent down when no --timeout was given. Each step gets the default timeout, to detect an
// unresponsive agent. If the agent reports that its shutdown needs longer, the wait is extended once.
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
	var remains api.OutboxContents
	leave := func(ctx context.Context) (err error) {
		remains, err = a.LeaveWithBacklog(ctx)
		return err
	}
	err := within(o.timeout, leave)
	if longest, ok := api.TimeToLeave(err); ok {
		c.Notice("the agent is still finishing its work; waiting up to %s", longest)
		err = within(longest, leave)
		if err != nil && faultOf(err).Code == api.CodeUnreachable {
			err = nil // the agent exited between the two calls
		}
	}
	if err != nil {
		return err
	}
	return within(o.timeout, func(ctx context.Context) error { return finishLeave(ctx, c, a, remains) })
}

func finishLeave(ctx context.Context, c *command.Invocation, a *admin.Client, remains api.OutboxContents) error {
	if warning := remains.Warning(); warning != "" {
		c.Notice("%s", display.Line(warning))
	}
	if err := a.WaitGone(ctx); err != nil {
		return err
	}
	c.Notice("left")
	return nil
}
