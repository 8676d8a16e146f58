package cli

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func pushCommand() *command.Command {
	return &command.Command{
		Name: "push", Category: "Messages", Args: "NODE [BODY]...", MinArgs: 1, MaxArgs: command.Many,
		Summary: "send fire-and-forget messages to a node",
		Description: `Sends each BODY as one message, without waiting for an acknowledgment. The exit code is 0
once all are queued for the node, and 7 if the topic has no listener there. A queued message
can still be lost; use "parley send" to wait until it is handled. If NODE is a @GROUP, each
message waits for a free member.` + linesHelp,
		Examples: `
$ parley push node2 "temperature 21.5"
$ parley push node2 one two three
$ parley push node2 --topic log --file today.log
$ parley push node2 --topic log --lines --file today.log`,
		Options: command.New[pushOptions],
	}
}

type pushOptions struct{ messageOptions }

func (o *pushOptions) Flags(f *command.Flags) {
	o.topicFlag(f)
	o.fileFlag(f)
	o.ownerFlag(f)
	o.headerFlag(f)
	o.waitFlag(f)
	f.JSON(&o.json)
	o.lines.Flags(f)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *pushOptions) Run(ctx context.Context, c *command.Invocation) error {
	to, err := o.target(c, api.KindPush)
	if err != nil {
		return err
	}
	if o.lines.enabled {
		return o.sendLines(ctx, c, api.KindPush, to, 1)
	}
	var messages []api.Delivery
	for i := 1; i < max(len(c.Args), 2); i++ {
		d, err := o.message(c, api.KindPush, to, i)
		if err != nil {
			return err
		}
		messages = append(messages, d)
	}
	return o.withReceiver(ctx, c, messages[0], func(ctx context.Context, m admin.Cluster) error {
		start, bytes := time.Now(), 0
		for i, d := range messages {
			if _, err := m.Deliver(ctx, d); err != nil {
				if f, ok := errors.AsType[*api.Fault](err); ok && i > 0 {
					return api.NewFault(api.CodePartial, f.Outcome, sprintf("pushed %d of %d: %s", i, len(messages), f.Message), err)
				}
				return err
			}
			bytes += len(d.Body)
			if o.json {
				if err := c.PrintJSON(sentOf(d, api.Result{}, time.Since(start))); err != nil {
					return err
				}
			}
		}
		if !o.json {
			c.Notice("pushed %s, %s, to %s; not acknowledged", counted(len(messages), "message"), counted(bytes, "byte"), to.Node)
		}
		return nil
	})
}
