package agent

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	readyPollMin     = 2 * time.Millisecond
	readyPollMax     = 250 * time.Millisecond
	readyRecheck     = time.Second     // how often an agent with a ready file checks that it is still ready
	readyNoticeDelay = 5 * time.Second // how long an agent waits to be ready before it reports why it is not
)

// reportReadiness notifies systemd once the agent is ready, and keeps the ready file in existence while it is. It fails
// only if it cannot create that file for the first time.
func (a *Agent) reportReadiness(ctx context.Context) error {
	if !a.systemd.isListening() && a.cfg.ReadyFile == "" || !a.awaitReady(ctx) {
		return nil
	}
	if err := a.readyFile.write(a); err != nil {
		return readyFileFault(a.cfg.ReadyFile, err)
	}
	a.systemd.report(stateReady)
	for a.cfg.ReadyFile != "" && await.Sleep(ctx, readyRecheck) {
		if a.checkState(true) == nil {
			continue
		}
		a.readyFile.withdraw()
		if !a.awaitReady(ctx) {
			break
		}
		if err := a.readyFile.write(a); err != nil {
			a.log.Error("the agent is ready again, but cannot create the ready file", "err", err)
		}
	}
	return nil
}

// awaitReady waits until checkReady passes, and returns false if the agent shuts down first. Meanwhile it keeps systemd
// from killing the agent, which may be copying a large outbox, or serving with all handlers but one.
func (a *Agent) awaitReady(ctx context.Context) bool {
	poll := await.Backoff{Min: readyPollMin, Max: readyPollMax}
	began, reported := time.Now(), false
	for {
		err := a.checkReady(ctx, true)
		if err == nil || ctx.Err() != nil || a.stopped.Load() {
			return err == nil
		}
		a.systemd.extendStart(err.Error())
		if !reported && time.Since(began) > readyNoticeDelay {
			reported = true
			a.cfg.Notice("not ready: %s", display.Line(err.Error()))
		}
		if !poll.Sleep(ctx) {
			return false
		}
	}
}
