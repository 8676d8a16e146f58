package api

import (
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// RestartAdvice ends the message of a [Stopping] fault.
const RestartAdvice = `; restart it with "parley agent"`

// Stopping returns the fault of a call to an agent that is stopping. outcome is that of the call's
// message, or empty.
func Stopping(outcome string, cause error) *Fault {
	what := "the agent is shutting down"
	if outcome != "" {
		what += " (" + outcome + ")"
	}
	return NewFault(CodeUnreachable, outcome, what+RestartAdvice, cause)
}

// StillLeaving returns the fault of a leave call that timed out while the agent needs up to longest to shut down.
func StillLeaving(longest time.Duration, cause error) *Fault {
	return NewFault(CodeTimeout, "", wiretext.StillLeaving+longest.String(), cause)
}

// TimeToLeave returns the duration in a [StillLeaving] fault. It reports false for any other error.
func TimeToLeave(err error) (time.Duration, bool) {
	if err == nil {
		return 0, false
	}
	_, text, _ := strings.Cut(err.Error(), wiretext.StillLeaving)
	longest, err := time.ParseDuration(text)
	return longest, err == nil
}
