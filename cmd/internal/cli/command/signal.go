package command

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// SignalError says that a signal ended the program.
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

// SkipEchoes discards the signals that follow first at once. It returns early if done is closed.
func SkipEchoes(first os.Signal, signals <-chan os.Signal, done <-chan struct{}) {
	skipEchoes(first, signals, time.Tick(echoTick), done)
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

// Interruptible runs do with a context that the first interrupt ends; the second
// ends the program. An error of do after an interrupt is a *SignalError.
func Interruptible(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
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
			cancel(&SignalError{Signal: s})
			SkipEchoes(s, signals, done)
			signal.Stop(signals) // the next one ends the program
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

// Timed is Interruptible within the value of --timeout.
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
