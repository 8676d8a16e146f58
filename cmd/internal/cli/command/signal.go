package command

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"
)

type SignalError struct {
	Signal os.Signal
	err    error // the call's error
}

func (e *SignalError) Error() string {
	if e.err != nil {
		return e.err.Error()
	}
	return "interrupted"
}
func (e *SignalError) Unwrap() error { return e.err }

// ExitCode returns 128 plus the signal's number, as shells do.
func (e *SignalError) ExitCode() int {
	if s, ok := e.Signal.(syscall.Signal); ok {
		return 128 + int(s)
	}
	return 1
}

// SkipEchoes discards duplicate signals that arrive immediately after first. It returns early if done is closed.
func SkipEchoes(first os.Signal, signals <-chan os.Signal, done <-chan struct{}) {
	skipEchoes(first, signals, time.Tick(echoTick), done)
}

const echoTick = 10 * time.Millisecond

// skipEchoes discards duplicates of the signal first. They arise, for example, because timeout(1) signals a process and
// then its process group.
//
// The window for duplicates is counted in ticks, so that it does not run out while the process is starved or stopped.
// It is shorter for Ctrl-C, which a person may repeat quickly.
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

// Interruptible calls do with a context that the first interrupt cancels. A second interrupt exits the program. If do
// fails after an interrupt, the error is a *SignalError.
func Interruptible(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	signals := make(chan os.Signal, 2)
	// Treat SIGHUP as an interrupt too. Otherwise the child processes of "listen --exec", which have their own process
	// groups, would outlive the terminal.
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores SIGHUP
		signal.Notify(signals, syscall.SIGHUP)
	}
	defer signal.Stop(signals)
	done := make(chan struct{})
	defer close(done)
	go func() { // exits when done is closed
		select {
		case s := <-signals:
			cancel(&SignalError{Signal: s})
			SkipEchoes(s, signals, done)
			signal.Stop(signals) // the next signal kills the program
		case <-done:
		}
	}()
	err := do(ctx)
	var sig *SignalError
	if err != nil && errors.As(context.Cause(ctx), &sig) {
		return &SignalError{Signal: sig.Signal, err: err}
	}
	return err
}

func Timed(ctx context.Context, timeout time.Duration, do func(context.Context) error) error {
	if timeout <= 0 {
		return Usage("--timeout is %v; it must be greater than 0", timeout)
	}
	return Interruptible(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return do(ctx)
	})
}
