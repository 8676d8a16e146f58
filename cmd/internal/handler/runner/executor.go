package runner

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
)

// executor is one start of a command: a worker's process, or the right to start a process for each message.
type executor interface {
	// awaitReady waits until the executor can take messages. It returns false if that has stopped or ctx has ended.
	awaitReady(ctx context.Context) bool
	// run handles a message, and stops that when ctx ends. The error is errUnseen if no process has read any of it.
	// If the command of a request fails, run returns its output along with the error.
	run(ctx context.Context, j job) ([]byte, error)
	// stopped is closed when the executor takes no further messages.
	stopped() <-chan struct{}
	// retire announces that no further messages come.
	retire()
	// close ends the executor.
	close() exitInfo
}

// exitInfo says how an executor has ended.
type exitInfo struct {
	used bool   // it has begun a message
	job  string // the storedID of the message that it stopped over, if any
	err  error  // why it had stopped by itself, unless that was a worker's orderly exit or a cancellation
}

// job is a message for a command.
type job struct {
	api.Message
	sender context.Context // ends when nobody waits for the answer any more
}

// storedID identifies a stored job across its attempts. It is empty for any other message.
func (j job) storedID() string {
	if j.Kind != api.KindOutbox {
		return ""
	}
	return j.From + " " + j.ID
}

var (
	// errUnseen says that a message can go elsewhere, since no command has read it.
	errUnseen = errors.New("the command is not running and has not read the message")

	// errNobodyWaits stops a command whose sender has given up.
	errNobodyWaits = errors.New("the sender is no longer waiting for the reply")
)

// exitError is the failure of a message for which a command has named an exit code.
type exitError struct {
	text  string
	code  int
	delay string // with exitNotNow: the time until the next attempt, as the command wrote it
}

func (e *exitError) Error() string { return e.text }

// noResultError means that a command has succeeded, and that its output cannot be returned. A stored job then counts as
// done, whereas a request fails.
type noResultError struct{ error }

// unreportedError is the failure of a command that was killed, or of a worker that exited without answering.
// Its work may be complete.
type unreportedError struct{ error }

func (e unreportedError) Unwrap() error { return e.error }

// exitCode returns the exit code of a message's failure, or -1.
func exitCode(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	return shell.ExitStatus(err)
}

// timeoutError returns the cause that ends a message after the timeout of c.
func timeoutError(c Command, configured bool) error {
	setting := "--timeout"
	if configured {
		setting = `"timeout" in its [[handler]]`
	}
	return fmt.Errorf("it exceeded its timeout of %v, which is set by %s on the receiver", c.Timeout, setting)
}
