package cli

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func reloadCommand() *command.Command {
	return &command.Command{
		Name: "reload", Category: "Cluster", ArgumentFlag: "agent",
		Summary: "make the local agent read its configuration again, and say whether that worked",
		Description: `The agent reads its identity, and the handlers, ports, maps, log level and tags of its --config file.
A wrong file changes nothing. The exit code is 0 when each new or changed handler is in
service, however long its workers take to start.

A changed command takes over the subscription or the groups of the old one. Workers are
replaced one by one: an old one ends when a new one is ready and it has answered its
message. While the new command cannot run, the old one serves.

The agent also reads its --http-token-file. A token that was removed or narrowed loses its
streams, websockets and tickets.

--workers also replaces the workers of unchanged handlers, as after a deploy of new code.`,
		Examples: `
$ parley reload
$ parley reload --agent node1 --workers`,
		Options: command.New[reloadOptions],
	}
}

type reloadOptions struct {
	localOptions
	workers, json bool
}

func (o *reloadOptions) Flags(f *command.Flags) {
	f.Bool(&o.workers, "workers", "replace all running workers, one by one")
	f.Duration(&o.timeout, "timeout", "stop waiting after this `TIME`; the reload goes on (default: no limit)").Alias("T")
	f.JSON(&o.json)
	o.AgentOptions.Flags(f)
}

func (o *reloadOptions) Run(ctx context.Context, c *command.Invocation) error {
	return command.Interruptible(ctx, func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		result, err := o.reload(ctx, c, a)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(result)
		}
		c.Say("reloaded: %s added, %d replaced, %d removed, %d unchanged", counted(result.Added, "handler"), result.Replaced, result.Removed, result.Unchanged)
		if id := result.Identity; id != nil && id.Trust != nil {
			c.Say("in force: certificate %s until %s; policy %s", id.Serial, id.Until.Format(time.DateOnly), policiesText(id.Trust))
		}
		if result.Tokens != nil {
			sayTokenChange(c, *result.Tokens)
		}
		if m := result.Maps; m != nil {
			c.Say("maps: added %s; removed %s", cmp.Or(strings.Join(m.Added, ", "), "none"), cmp.Or(strings.Join(m.Removed, ", "), "none"))
		}
		if len(result.NeedRestart) > 0 {
			c.Say("these keys have changed and apply only after a restart: %s", strings.Join(result.NeedRestart, ", "))
		}
		return nil
	})
}

// reload calls the agent, within --timeout. A long wait gets a note.
func (o *reloadOptions) reload(ctx context.Context, c *command.Invocation, a *client.Client) (api.Reload, error) {
	waiting := ctx
	if o.timeout > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithCancel(ctx)
		defer cancel()
		defer time.AfterFunc(o.timeout, cancel).Stop()
	}
	note := time.AfterFunc(3*time.Second, func() { c.Say(`waiting for new workers to start; "parley info" shows how far they are`) })
	defer note.Stop()
	result, err := a.Reload(waiting, api.ReloadOptions{Workers: o.workers})
	if err != nil && waiting.Err() != nil {
		return result, api.NewFault(api.CodeTimeout, "", `the reload is not over, and goes on in the agent; "parley info" shows how far it is`, err)
	}
	return result, err
}

func sayTokenChange(c *command.Invocation, t api.TokenChange) {
	wasRead := t != api.TokenChange{Warning: t.Warning}
	if wasRead {
		c.Say("tokens: %d added, %d removed, %d narrowed, %d widened, %d unchanged", t.Added, t.Removed, t.Narrowed, t.Widened, t.Unchanged)
	}
	if t.Warning != "" {
		c.Say("warning: %s", t.Warning)
	}
}
