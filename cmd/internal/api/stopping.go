package api

// Stopping returns the fault of a call to an agent that is stopping. outcome is that of the call's
// message, or empty.
func Stopping(outcome string, cause error) *Fault {
	what := "the agent is stopping"
	if outcome != "" {
		what += " (" + outcome + ")"
	}
	return NewFault(CodeUnreachable, outcome, what+"; \"parley agent\" starts it again", cause)
}
