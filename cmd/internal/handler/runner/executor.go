package runner

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
)

// An executor represents one start of a command. It is either a worker process, or a spawner that starts a process
// for each message.
type executor interface {
	// awaitReady waits until the executor can accept messages. It returns false if the executor stops or ctx is done
	// first.
	awaitReady(ctx context.Context) bool
	// run handles a message, and aborts if ctx is done. It returns errUnseen if no process read any of the message.
	// If the command of a request fails, run returns its output with the error.
	run(ctx context.Context, j job) ([]byte, error)
	// stopped returns a channel that is closed when the executor no longer accepts messages.
	stopped() <-chan struct{}
	// retire tells the executor that it will receive no more messages.
	retire()
	close() exitInfo
}

type exitInfo struct {
	used bool   // it started at least one message
	job  string // the storedID of the message that made it stop, if any
	err  error  // why it stopped on its own; nil after a clean exit or a cancellation
}

type job struct {
	api.Message
	sender context.Context // done when the sender stops waiting for the answer
}

// storedID identifies a stored job across its attempts. It is empty for any other message.
func (j job) storedID() string {
	if j.Kind != api.KindOutbox {
		return ""
	}
	return j.From + " " + j.ID
}

var (
	// errUnseen means that no command read the message, so it can be delivered elsewhere.
	errUnseen = errors.New("the command is not running and has not read the message")

	errNobodyWaits = errors.New("the sender is no longer waiting for the reply")
)

type exitError struct {
	text  string
	code  int
	delay string // for exitNotNow: the retry delay as the command wrote it
}

func (e *exitError) Error() string { return e.text }

// noResultError means that a command succeeded but its output cannot be returned. A stored job then counts as done,
// whereas a request fails.
type noResultError struct{ error }

// unreportedError is the failure of a command that was killed, or of a worker that exited without answering.
// Its work may be complete.
type unreportedError struct{ error }

func (e unreportedError) Unwrap() error { return e.error }

func exitCode(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	return shell.ExitStatus(err)
}

func timeoutError(c Command, configured bool) error {
	setting := "--timeout"
	if configured {
		setting = `"timeout" in its [[handler]]`
	}
	return fmt.Errorf("it exceeded its timeout of %v, which is set by %s on the receiver", c.Timeout, setting)
}
