package api

import (
	"iter"
	"time"
)

// Answer is a listener's result for a message.
type Answer struct {
	Verdict Verdict
	Reply   []byte // to a request, or the result of a stored job
	Err     string // why the message was not handled; every Verdict but Finished, Skipped and Deferred has one

	ExitCode int           // with Err, of a command that has failed for a request; Reply is then its output
	Delay    time.Duration // with NotNow: the time until the next attempt; 0: the sender chooses
	NoResult bool          // Reply is not the job's result: the handler's reply was unusable, or its client sends none
	Oversize bool          // Err says only that the reply was over the limit. It never crosses the socket
}

// Verdict says what a listener has done with a message. If an answer on the wire names several, the highest counts.
type Verdict uint8

// The verdicts.
const (
	// Finished: the handler has run. It has failed if the answer has an Err.
	Finished Verdict = iota

	// Never and NotNow are failures that tell an outbox to give up, or to try again without counting an attempt.
	// For other messages they are ordinary failures.
	Never
	NotNow

	// NotStarted: the command for this message could not be started. The message is rejected.
	NotStarted

	// Returned: no command has seen the message. It goes to another listener or member, or waits until this
	// listener reports a free slot.
	Returned

	// Declined is Returned by a listener that wants no further messages; see also SeqDrain.
	Declined

	// Skipped: a subscriber leaves the message to another subscription of its own. Only released commands send it.
	Skipped

	// Deferred: a subscriber has stored the message for a client that may return. It never crosses the socket.
	Deferred
)

// verdictFlags has the name of the boolean that stands for a verdict, in a frame and in a query.
var verdictFlags = [...]string{
	Never: "never", NotNow: "not_now", NotStarted: "not_started", Returned: "returned", Declined: "declined", Skipped: "skipped", Deferred: "",
}

// Flag returns the name of v on the wire, or "" if it has none.
func (v Verdict) Flag() string { return verdictFlags[v] }

// FlaggedVerdicts yields the verdicts that have a Flag, the lowest first.
func FlaggedVerdicts() iter.Seq[Verdict] {
	return func(yield func(Verdict) bool) {
		for v := range Verdict(len(verdictFlags)) {
			if v.Flag() != "" && !yield(v) {
				return
			}
		}
	}
}

// HasRun reports whether a handler has had the message. All clients may give such a verdict, and only the
// program's commands any other.
func (v Verdict) HasRun() bool { return v <= NotNow }
