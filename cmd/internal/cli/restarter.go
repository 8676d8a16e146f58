package cli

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

// brokenError says why a command cannot handle any message until it is restarted.
type brokenError struct{ error }

// restarter keeps one command in service. While the command cannot run it has no
// listener, so the messages of its groups go to other members.
type restarter struct {
	spec   handlerSpec
	env    []string
	output func(line string)                    // gets a worker's standard error
	serve  func(context.Context, runFunc) error // listens; ends with its context
	failed func(err error, pause time.Duration) // called before each pause
}

// run restarts the command until ctx ends, or serve returns by itself with anything but a *brokenError.
func (s *restarter) run(ctx context.Context) error {
	output := &lineLimiter{emit: s.output}
	defer output.reportDropped()
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		begun := time.Now()
		useful, err := s.attempt(ctx, output.write)
		if !errors.As(err, new(*brokenError)) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if useful || time.Since(begun) > longestPause {
			pause = firstPause
		}
		s.failed(err, pause)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

// attempt serves until the command breaks, and reports whether it has handled a message.
func (s *restarter) attempt(ctx context.Context, output func(line string)) (useful bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := shell.Check(ctx, s.spec.command); err != nil {
		return false, &brokenError{err}
	}
	broken := func(err error) { cancel(&brokenError{err}) }
	run := watchedCommand(s.spec.command, s.env, broken)
	if s.spec.worker {
		w, err := startWorker(s.spec.command, s.env, s.spec.grace, output, broken)
		if err != nil {
			return false, &brokenError{err}
		}
		defer w.stop()
		run = w.run
	}
	var handled atomic.Bool
	err = s.serve(ctx, func(ctx context.Context, m api.Message) ([]byte, error) {
		reply, err := run(ctx, m)
		if err == nil {
			handled.Store(true)
		}
		return reply, err
	})
	if cause, ok := errors.AsType[*brokenError](context.Cause(ctx)); ok && err == nil {
		err = cause
	}
	return handled.Load(), err
}

// watchedCommand is commandFunc that calls broken when the command cannot be executed.
func watchedCommand(command string, env []string, broken func(error)) runFunc {
	run := commandFunc(command, env...)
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
