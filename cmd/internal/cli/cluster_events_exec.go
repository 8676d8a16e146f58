package cli

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// runCommand runs --exec for membership events until a signal arrives or --count is reached. It reconnects if the
// local agent restarts.
func (o *eventsOptions) runCommand(ctx context.Context, c *command.Invocation) error {
	if strings.TrimSpace(o.exec) == "" {
		return usage("--exec is empty; specify a shell command, or omit --exec to print the events")
	}
	if o.runTimeout < 0 {
		return usage("--timeout is %v; use a duration such as 30s, or 0 for no limit", o.runTimeout)
	}
	c.QueueLog(&c.Stderr, slog.NewTextHandler(c.Stderr, nil))
	return command.Interruptible(ctx, func(ctx context.Context) error {
		if err := shell.Check(ctx, o.exec); err != nil {
			return usage("--exec: %v", err)
		}
		defer exitAtSecondSignal(ctx)()
		ctx, stop := drainOnSIGTERM(ctx)
		defer stop()
		h := eventhandler.New(eventhandler.Config{Limit: o.count, Failed: func(err error, pause time.Duration) {
			c.Notice("the command failed: %s; retrying in %s", display.Line(err.Error()), short(pause))
		}})
		f := &follower{AgentOptions: o.AgentOptions, call: c}
		return f.stayAttached(ctx, h.Done, func(ctx context.Context, agent *admin.Client) error {
			path, _ := filepath.Abs(agent.Path()) // the command may change its directory
			script := runner.Script{
				Line: o.exec, Timeout: o.runTimeout,
				Env:    []string{"PARLEY_SOCKET=" + path, "PARLEY_AGENT=", "PARLEY_CONTEXT="},
				Stdout: c.Stdout, Log: func(line string) { c.Notice("%s", line) },
			}
			return h.Serve(ctx, eventSource{agent, f}, script.Run)
		})
	})
}

type eventSource struct {
	*admin.Client
	follower *follower
}

func (s eventSource) AwaitJoin(ctx context.Context) error {
	f := s.follower
	explainAt, explained := time.Now().Add(time.Second), false // an ordinary restart needs no explanation
	info, err := s.AwaitReady(ctx, func(info api.Info) {
		f.name = info.Name
		if !explained && time.Now().After(explainAt) {
			explained = true
			f.call.Notice("waiting until %s is ready: %s", info.Name, display.Line(cmp.Or(info.NotReadyReason, info.NotJoined)))
		}
	})
	if err != nil {
		return err
	}
	f.name, f.attached = info.Name, true
	f.call.Notice("watching the cluster at %s; press Ctrl-C to stop", info.Name)
	return nil
}
