package cli

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

func reloadCommand() *command.Command {
	return &command.Command{
		Name: "reload", Category: "Cluster", ArgumentFlag: "agent",
		Summary: "reload the local agent's configuration and report the result",
		Description: `The agent reloads its identity, its --http-token-file, and the handlers, event handlers,
ports, maps, log level and tags in its --config file. An invalid configuration file is not
applied. The command waits until every new or changed [[handler]] is in service, however long
its workers take to start.

A changed handler takes over the old one's subscription or groups. Workers are replaced one
at a time: an old worker exits once a new one is ready and its current message is answered.
If the new command cannot run, the old one keeps serving.

A token that was removed or narrowed loses its streams, WebSockets and tickets, even if the
reload fails. A token file that is missing or empty removes all tokens.`,
		Examples: `
$ parley reload
$ parley reload --agent node1 --workers`,
		Options: command.New[reloadOptions],

		IgnoresBadConfig: true, // the command often shares the agent's file, whose mistakes must not keep a removed token valid
	}
}

type reloadOptions struct {
	localOptions
	workers, json bool
}

func (o *reloadOptions) Flags(f *command.Flags) {
	f.Bool(&o.workers, "workers", "also restart the workers of unchanged handlers, one at a time, for example after a deployment")
	f.Duration(&o.timeout, "timeout", "stop waiting after `TIME`; the reload continues (default: no limit)").Alias("T")
	f.JSON(&o.json)
	o.AgentOptions.Flags(f)
}

func (o *reloadOptions) Run(ctx context.Context, c *command.Invocation) error {
	return command.Interruptible(ctx, func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return cmp.Or(c.ConfigErr, err)
		}
		defer a.Close()
		result, err := o.reload(ctx, c, a)
		if err := cmp.Or(err, c.ConfigErr); err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(result)
		}
		c.Notice("reloaded: %s added, %d replaced, %d removed, %d unchanged", counted(result.Added, "handler"), result.Replaced, result.Removed, result.Unchanged)
		if id := result.Identity; id != nil && id.Trust != nil {
			c.Notice("in effect: certificate %s until %s; policy %s", id.Serial, id.Until.Format(time.DateOnly), policiesText((*status.Trust)(id.Trust)))
		}
		if result.Tokens != nil {
			printTokenChange(c, *result.Tokens)
		}
		if m := result.Maps; m != nil {
			c.Notice("maps: added %s; removed %s", cmp.Or(strings.Join(m.Added, ", "), "none"), cmp.Or(strings.Join(m.Removed, ", "), "none"))
		}
		if len(result.NeedRestart) > 0 {
			c.Notice("these keys have changed and apply only after a restart: %s", strings.Join(result.NeedRestart, ", "))
		}
		return nil
	})
}

func (o *reloadOptions) reload(ctx context.Context, c *command.Invocation, a *admin.Client) (api.Reload, error) {
	waiting := ctx
	if o.timeout > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithCancel(ctx)
		defer cancel()
		defer time.AfterFunc(o.timeout, cancel).Stop()
	}
	note := time.AfterFunc(3*time.Second, func() { c.Notice(`waiting for new workers to start; see "parley info" for progress`) })
	defer note.Stop()
	result, err := a.Reload(waiting, api.ReloadOptions{Workers: o.workers})
	if err != nil && waiting.Err() != nil {
		return result, api.NewFault(api.CodeTimeout, "", `the reload has not finished, and continues in the agent; see "parley info" for progress`, err)
	}
	return result, err
}

func printTokenChange(c *command.Invocation, t api.TokenChange) {
	c.Notice("tokens: %d added, %d removed, %d narrowed, %d widened, %d unchanged", t.Added, t.Removed, t.Narrowed, t.Widened, t.Unchanged)
	if t.Warning != "" {
		c.Notice("warning: %s", t.Warning)
	}
}
