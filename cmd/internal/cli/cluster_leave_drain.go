package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	drainTimeout  = 5 * time.Minute  // the default of --timeout with --drain
	drainSilence  = 30 * time.Second // an agent that reports nothing for this long is unresponsive
	drainLineTime = 2 * time.Second  // the minimum interval between lines of progress
)

func (o *leaveOptions) drainAndLeave(ctx context.Context, c *command.Invocation) error {
	timeout := drainTimeout
	if c.Settings()["timeout"].From.Given() {
		timeout = o.timeout
	}
	if timeout <= 0 {
		return usage("--timeout is %v; it must be greater than 0", timeout)
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	remains, err := followDrain(ctx, c, a, timeout)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, drainSilence)
	defer cancel()
	return finishLeave(ctx, c, a, remains)
}

// followDrain starts a drain and prints its progress until the agent has left. It returns what remains on disk.
func followDrain(ctx context.Context, c *command.Invocation, a *admin.Client, timeout time.Duration) (api.OutboxContents, error) {
	stream, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(drainSilence, cancel)
	defer watchdog.Stop()

	var latest api.DrainProgress
	progress, err := a.Drain(stream, timeout)
	if stream.Err() != nil {
		return api.OutboxContents{}, abandonedDrain(ctx, a, latest)
	}
	if err != nil {
		return api.OutboxContents{}, err
	}
	var shown api.DrainProgress
	var shownAt time.Time
	for p, err := range progress {
		if err != nil || p.Phase == api.DrainLeft {
			return p.OutboxContents, err
		}
		watchdog.Reset(drainSilence)
		latest = p
		switch {
		case p == shown:
		case p.Phase == api.DrainLeaving:
			c.Notice("the outbox is drained")
			shown = p
		case time.Since(shownAt) >= drainLineTime:
			c.Notice("draining: %s", p.Counts())
			shown, shownAt = p, time.Now()
		}
	}
	return api.OutboxContents{}, abandonedDrain(ctx, a, latest)
}

func abandonedDrain(ctx context.Context, a *admin.Client, latest api.DrainProgress) error {
	code, message := api.CodeCanceled, `interrupted; check whether the agent is still running with "parley info"`
	switch {
	case ctx.Err() == nil:
		code = api.CodeUnreachable
		message = "the agent at " + a.Path() + " does not respond, so its outbox may not be drained; see its log for details"
	case latest.Phase == api.DrainLeaving:
		message = "interrupted, but the outbox is drained and the agent continues to shut down"
	case latest.Phase == api.DrainDelivering:
		message = "the drain was interrupted with " + latest.Counts() + " in the outbox; the agent is still running and accepts jobs again"
	}
	return api.NewFault(code, "", message, ctx.Err())
}
