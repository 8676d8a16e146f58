package api

import (
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Stopping returns the fault of a call to an agent that is stopping. outcome is that of the call's
// message, or empty.
func Stopping(outcome string, cause error) *Fault {
	what := "the agent is shutting down"
	if outcome != "" {
		what += " (" + outcome + ")"
	}
	return AgentGone(outcome, what, cause)
}

// AgentGone returns the fault for an agent that is shutting down or has exited. Its message is the reason,
// followed by the advice to restart the agent.
func AgentGone(outcome, reason string, cause error) *Fault {
	f := NewFault(CodeUnreachable, outcome, reason+wiretext.RestartAdvice, cause)
	f.stopReason = reason
	return f
}

// StopReason returns the reason of an [AgentGone] fault. It reports false for any other fault.
func (f *Fault) StopReason() (reason string, ok bool) {
	if f.stopReason != "" {
		return f.stopReason, true
	}
	return remoteStopReason(f)
}

// StillLeaving returns the fault of a leave call that timed out while the agent needs up to longest to shut down.
func StillLeaving(longest time.Duration, cause error) *Fault {
	return NewFault(CodeTimeout, "", wiretext.StillLeaving+longest.String(), cause)
}
