package api

import "time"

// Answer is a listener's result for a message.
type Answer struct {
	Verdict Verdict
	Reply   []byte // the reply to a request, or the result of a stored job
	Err     string // why the message was not handled; optional only for Finished, Expired and Deferred

	// ExitCode is set, together with Err, if a handler command failed a request. Reply is then the command's output.
	ExitCode int
	Delay    time.Duration // with NotNow: delay before the next attempt; 0 lets the sender choose
	NoResult bool          // Reply is not the job's result: the output was unusable, or the client sends no results
	Oversize bool          // Err only reports that the reply was too large; never sent over the socket
}

// Verdict reports what a listener did with a message. If an answer on the wire sets several, the highest applies.
type Verdict uint8

const (
	// Finished means that the handler has run. It failed if the answer has an Err.
	Finished Verdict = iota

	// Never and NotNow are failures that instruct an outbox. Never makes it give up, and NotNow makes it try again
	// without counting an attempt. For messages that are not from an outbox, both are ordinary failures.
	Never
	NotNow

	// NotStarted means that the command for this message could not be started. The message is rejected.
	NotStarted

	// Returned means that no handler command has seen the message. The message goes to another listener or member, or
	// waits until this listener reports a free slot.
	Returned

	// Expired means that no handler was started, because Message.Expires had passed. The message is rejected.
	Expired

	// Declined is like Returned, but the listener also wants no further messages; see SeqDrain.
	Declined

	// Deferred means that a subscriber has buffered the message for a client that may reconnect. It is never sent
	// over the socket.
	Deferred
)

// verdictFlags holds the name of the boolean that encodes each verdict in a frame.
var verdictFlags = [...]string{
	Never: "never", NotNow: "not_now", NotStarted: "not_started", Returned: "returned", Expired: "expired",
	Declined: "declined", Deferred: "",
}

func (v Verdict) Flag() string { return verdictFlags[v] }

// HasRun reports whether v means that a handler received the message. Any client may send these verdicts; the rest are
// reserved for local clients.
func (v Verdict) HasRun() bool { return v <= NotNow }
