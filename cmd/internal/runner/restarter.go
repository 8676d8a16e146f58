package runner

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// The pause before a restart doubles from firstPause to longestPause.
const (
	firstPause   = 100 * time.Millisecond
	longestPause = 30 * time.Second
)

// errUnseen says that a message can go elsewhere, since no command has read it.
var errUnseen = errors.New("the command is not running and has not read the message")

// BrokenError says why a command cannot handle any message until it is restarted.
type BrokenError struct{ Err error }

func (e *BrokenError) Error() string { return e.Err.Error() }

// Restarter keeps one command in service. While the command cannot run it has no
// Listener, so the messages of its groups go to other members.
type Restarter struct {
	Command string
	Worker  bool
	Grace   time.Duration
	Env     []string
	Output  func(line string)                    // gets a worker's standard error
	Serve   func(context.Context, Func) error    // listens; ends with its context
	Failed  func(err error, pause time.Duration) // called before each pause
}

// Run restarts the command until ctx ends, or serve returns by itself with anything but a *BrokenError.
func (s *Restarter) Run(ctx context.Context) error {
	output := &lineLimiter{emit: s.Output}
	defer output.reportDropped()
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		begun := time.Now()
		useful, err := s.attempt(ctx, output.write)
		if !errors.As(err, new(*BrokenError)) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if useful || time.Since(begun) > longestPause {
			pause = firstPause
		}
		s.Failed(err, pause)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

// attempt serves until the command breaks, and reports whether it has handled a message.
func (s *Restarter) attempt(ctx context.Context, output func(line string)) (useful bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := shell.Check(ctx, s.Command); err != nil {
		return false, &BrokenError{err}
	}
	broken := func(err error) { cancel(&BrokenError{err}) }
	run := watchedCommand(s.Command, s.Env, broken)
	if s.Worker {
		w, err := startWorker(s.Command, s.Env, s.Grace, output, broken)
		if err != nil {
			return false, &BrokenError{err}
		}
		defer w.stop()
		run = w.run
	}
	var handled atomic.Bool
	err = s.Serve(ctx, func(ctx context.Context, m api.Message) ([]byte, error) {
		reply, err := run(ctx, m)
		if err == nil {
			handled.Store(true)
		}
		return reply, err
	})
	if cause, ok := errors.AsType[*BrokenError](context.Cause(ctx)); ok && err == nil {
		err = cause
	}
	return handled.Load(), err
}

// watchedCommand is Exec that calls broken when the command cannot be executed.
func watchedCommand(command string, env []string, broken func(error)) Func {
	run := Exec(command, env...)
	return func(ctx context.Context, m api.Message) ([]byte, error) {
		reply, err := run(ctx, m)
		switch {
		case errors.As(err, new(*shell.StartError)) && ctx.Err() == nil && !isShortage(err):
			broken(err)
			return nil, errUnseen
		case shell.IsCannotExecute(err):
			broken(err) // the message still fails: earlier lines of a script may have run
		}
		return reply, err
	}
}

// isShortage reports whether err is a lack of descriptors, processes or memory, which ends with other commands.
func isShortage(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.ENOMEM)
}
