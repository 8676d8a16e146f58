package cli

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
)

// signals holds an agent's signal handling. The first interrupt cancels ctx, and the second exits the process.
type signals struct {
	ctx    context.Context
	reload chan os.Signal
	stop   func()
}

// catchSignals installs the agent's signal handlers. SIGHUP shuts the agent down if exitOnHangup is set, and reloads it
// otherwise. After such a reload, the agent polls its terminal, if any, and shuts down once the terminal has closed.
func catchSignals(ctx context.Context, c *command.Invocation, exitOnHangup bool, stderr io.Writer) signals {
	ctx, cancel := context.WithCancel(ctx)
	ends, reloads := make(chan os.Signal, 2), make(chan os.Signal, 1)
	signal.Notify(ends, os.Interrupt, syscall.SIGTERM)
	hangups := make(chan os.Signal, 1)
	switch {
	case reloadSignal == nil:
	case exitOnHangup && !signal.Ignored(reloadSignal): // nohup ignores SIGHUP
		signal.Notify(ends, reloadSignal)
	default:
		if !signal.Ignored(reloadSignal) && terminal.IsTerminal(stderr) {
			signal.Notify(hangups, reloadSignal)
		}
		signal.Notify(reloads, reloadSignal)
	}
	// The agent must keep running if the reader of its output exits.
	ignoreBrokenPipe()
	quit := make(chan struct{})
	go func() { // exits when stop is called
		leaving := false
		var poll <-chan time.Time
		for {
			select {
			case <-hangups:
				poll = time.Tick(200 * time.Millisecond)
			case <-poll:
				if !terminal.IsTerminal(stderr) {
					cancel()
				}
			case s := <-ends:
				switch {
				case !leaving:
					leaving = true
					cancel()
					command.SkipEchoes(s, ends, quit)
				case s == reloadSignal: // the shell and the kernel both send SIGHUP when a terminal closes
				default:
					c.Notice("exiting immediately")
					exitImmediately(s)
				}
			case <-quit:
				return
			}
		}
	}()
	return signals{ctx: ctx, reload: reloads, stop: func() {
		signal.Stop(ends)
		signal.Stop(reloads)
		signal.Stop(hangups)
		cancel()
		close(quit)
	}}
}

// exitImmediately exits the process after a second signal. It kills running jobs first, because their senders will
// retry them.
func exitImmediately(s os.Signal) {
	shell.KillAll()
	os.Exit((&command.SignalError{Signal: s}).ExitCode())
}
