package cli

import (
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
)

// report prints err as one sentence and returns the exit code.
func report(c *command.Console, err error) int {
	if err == nil {
		return 0
	}
	if !errors.As(err, new(silentError)) {
		c.SayError(command.Conceal(display.Line(err.Error())))
	}
	var sig *command.SignalError
	if errors.As(err, &sig) {
		return sig.ExitCode()
	}
	var f *api.Fault
	if errors.As(err, &f) {
		return f.Exit
	}
	return 1
}

// silentError only sets the exit code.
type silentError struct{ error }

func (e silentError) Unwrap() error { return e.error }
