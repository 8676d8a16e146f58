package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/runner"
)

// signalError says that a signal ended the program.
type signalError struct {
	signal os.Signal
	err    error // the call's error
}

func (e *signalError) Error() string {
	if e.err != nil {
		return e.err.Error()
	}
	return "interrupted"
}
func (e *signalError) Unwrap() error { return e.err }

// Is makes SIGTERM an orderly end of a listener.
func (e *signalError) Is(target error) bool {
	return target == runner.ErrRetired && e.signal == syscall.SIGTERM
}

// exitCode returns 128 plus the signal's number, as shells do.
func (e *signalError) exitCode() int {
	if s, ok := e.signal.(syscall.Signal); ok {
		return 128 + int(s)
	}
	return 1
}

// report prints err as one sentence and returns the exit code.
func (p *program) report(err error) int {
	if err == nil {
		return 0
	}
	p.say("parley: %s", display.Line(err.Error()))
	var sig *signalError
	if errors.As(err, &sig) {
		return sig.exitCode()
	}
	var f *api.Fault
	if errors.As(err, &f) {
		return f.Exit
	}
	return 1
}

// echoTick is the unit of the time in which a second signal counts as the first one again.
const echoTick = 10 * time.Millisecond

// skipEchoes discards the signals that follow first at once: timeout(1) signals the process and then its group.
//
// The time is counted in ticks, which a starved or stopped process does not get, so an echo that it
// reads late is still one. The time is short after Ctrl-C, which a person repeats quickly.
func skipEchoes(first os.Signal, signals <-chan os.Signal, ticks <-chan time.Time, done <-chan struct{}) {
	left := time.Second / echoTick
	if first == os.Interrupt {
		left = 100 * time.Millisecond / echoTick
	}
	for left > 0 {
		select {
		case <-signals:
		case <-ticks:
			left--
		case <-done:
			return
		}
	}
}

// interruptible runs do with a context that the first interrupt ends; the second
// ends the program. An error of do after an interrupt is a *signalError.
func (c *call) interruptible(do func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(c.Context.Context)
	defer cancel(nil)
	signals := make(chan os.Signal, 2)
	// A terminal that goes away is an interrupt too: commands of listen --exec have
	// process groups of their own and would outlive it.
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		signal.Notify(signals, syscall.SIGHUP)
	}
	defer signal.Stop(signals)
	done := make(chan struct{})
	defer close(done)
	go func() { // ended by done
		select {
		case s := <-signals:
			cancel(&signalError{signal: s})
			skipEchoes(s, signals, time.Tick(echoTick), done)
			signal.Stop(signals) // the next one ends the program
		case <-done:
		}
	}()
	err := do(ctx)
	var sig *signalError
	if err != nil && errors.As(context.Cause(ctx), &sig) {
		return &signalError{signal: sig.signal, err: err}
	}
	return err
}

// timed is interruptible within --timeout.
func (c *call) timed(do func(context.Context) error) error {
	d := c.Duration("timeout")
	if d <= 0 {
		return usage("--timeout is %v; it must be greater than 0", d)
	}
	return c.interruptible(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, d)
		defer cancel()
		return do(ctx)
	})
}
