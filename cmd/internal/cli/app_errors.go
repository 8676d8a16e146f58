package cli

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func usage(format string, args ...any) *api.Fault {
	return command.Usage(format, args...)
}

// refused returns the fault for a missing or invalid identity: exit code 8.
func refused(cause error, format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeRefused, "", sprintf(format, args...), cause)
}

func faultOf(err error) *api.Fault {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	if errors.Is(err, context.Canceled) {
		return api.NewFault(api.CodeCanceled, "", err.Error(), err)
	}
	return api.NewFault(api.CodeInternal, "", err.Error(), err)
}

// reportJSON writes err to standard output as {"error": FAULT} if --json is set. It writes nothing after other JSON
// records, because their reader does not expect a line of a different shape.
func reportJSON(c *command.Console, err error, exit int) {
	if err == nil || !c.AwaitsJSON() {
		return
	}
	f := faultOf(err)
	out := api.Fault{Code: f.Code, Exit: exit, Message: command.Redact(err.Error()), Outcome: f.Outcome, Denied: f.Denied, ExitCode: f.ExitCode, Output: f.Output}
	_ = c.PrintJSON(map[string]api.FaultWithOutput{"error": out.WithOutput()}) // the error is also on standard error
	_ = c.Flush()
}

var exitCodes = []string{
	0:  "success",
	1:  "invalid usage, or an internal error",
	2:  "no local agent, or it does not respond",
	3:  "unknown node, empty group, or no such key in a map",
	4:  "the node has left or failed, or the job was canceled",
	5:  "timeout, or no reply",
	6:  "partial failure, or the job finished without a result",
	7:  "the handler or the job failed, or the topic has no listener",
	8:  "rejected: identity, key, policy or a limit",
	9:  "too large",
	10: "another node took the agent's name",
}

func report(c *command.Console, err error) int {
	if err == nil {
		return 0
	}
	if !errors.As(err, new(silentError)) {
		c.PrintError(command.Redact(display.Line(err.Error())))
	}
	if sig, ok := errors.AsType[*command.SignalError](err); ok {
		return sig.ExitCode()
	}
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f.Exit
	}
	return 1
}

// silentError sets the exit code without printing a message.
type silentError struct{ error }

func (e silentError) Unwrap() error { return e.error }
