package api

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

var restartAdvice = Advise("restart it with %s", Command("agent"))

// Stopping returns the fault for a call to an agent that is shutting down. outcome is the outcome of the call's
// message, or empty.
func Stopping(outcome string, err error) *Fault {
	return AgentGone(outcome, "the agent is shutting down", err)
}

// AgentGone returns the fault for an agent that is shutting down or has exited.
func AgentGone(outcome, cause string, err error) *Fault {
	f := Explain(CodeUnreachable, outcome, cause, restartAdvice, err)
	if outcome != "" {
		f.statement += " (" + outcome + ")"
	}
	return f.render()
}

// StillLeaving returns the fault for a leave call that timed out. longest is the maximum time that the agent needs to
// shut down.
func StillLeaving(longest time.Duration, err error) *Fault {
	f := NewFault(CodeTimeout, "", wiretext.StillLeaving+longest.String(), err)
	f.leaveWithin = longest
	return f
}

func TimeToLeave(err error) (time.Duration, bool) {
	if f, ok := errors.AsType[*Fault](err); ok {
		return f.leaveWithin, f.leaveWithin > 0
	}
	return 0, false
}
