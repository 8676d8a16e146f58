package api

import (
	"cmp"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// JobCall requests the state of a stored message, optionally after an action or a wait.
type JobCall struct {
	ID     string
	Action string // JobCancel, JobRetry or empty
	Wait   bool   // wait until the job finishes; at the deadline, return the current state

	// ReadsResult means that the caller receives the job's result, if there is one. The outbox may then evict it.
	ReadsResult bool
}

const (
	JobCancel = "cancel" // has no effect on a job that is done or cancelled
	JobRetry  = "retry"  // fails with CodeRefused for a job that is done or cancelled
)

// States of a Job. OutboxEntry also uses StateDelayed and StateWaiting.
const (
	StateDelayed   = "delayed"
	StateWaiting   = "waiting"
	StateRunning   = "running"
	StateDone      = "done"
	StateFailed    = "failed"
	StateCancelled = "cancelled"
)

// Job is the state of a stored message. It omits the body and the idempotency key, because any client program may
// read it.
type Job struct {
	ID       string    `json:"id"`
	State    string    `json:"state"`
	Reason   string    `json:"reason,omitempty"` // with StateFailed: failed, expired, damaged or unknown
	Why      string    `json:"why,omitempty"`    // the last error, why the job is waiting, or why it has no result
	Topic    string    `json:"topic,omitempty"`  // empty after delivery, unless the job has JobOptions
	Attempts int       `json:"attempts"`         // number of handler failures
	At       time.Time `json:"at,omitzero"`      // when a delayed job becomes due
	Ended    time.Time `json:"ended,omitzero"`
	Member   string    `json:"member,omitempty"` // the group member that received the job

	MaybeHandled bool `json:"maybe_handled,omitempty"` // the receiver may have seen the message
	HasResult    bool `json:"has_result,omitempty"`

	// These fields are not included in JSON.
	Result     []byte `json:"-"` // non-nil if HasResult is set
	HasOptions bool   `json:"-"` // it was stored with JobOptions
	IsBehind   bool   `json:"-"` // Why describes an earlier message that blocks this one
	PlainWhy   string `json:"-"` // Why without the receiver's suggestion, if it has one
}

// HasFinished reports whether the job is in a final state, which only another call can change.
func (j Job) HasFinished() bool {
	return j.State == StateDone || j.State == StateFailed || j.State == StateCancelled
}

// CheckResult returns a fault that explains why j has no result, or nil if it has one.
func (j Job) CheckResult() error {
	if j.HasResult {
		return nil
	}
	f := j.whyNoResult()
	f.Denied = j.isDenied()
	return f
}

func (j Job) whyNoResult() *Fault {
	what, why := "the job "+display.Word(j.ID), ""
	if j.Why != "" {
		why = ": " + j.Why
	}
	switch {
	case j.State == StateDone && j.Why == "":
		return Explain(CodeNoResult, "", what+" finished without a result", Advise("only a job that is sent with %s stores one", OptionResult), nil)
	case j.State == StateDone:
		return NewFault(CodeNoResult, "", what+" finished without a result"+why, nil)
	case j.State == StateCancelled && j.MaybeHandled:
		return NewFault(CodeJobCancelled, "", what+" was canceled; its handler may have done all or part of the work", nil)
	case j.State == StateCancelled:
		return NewFault(CodeJobCancelled, "", what+" was canceled", nil)
	case j.State == StateFailed:
		reason := fmt.Sprintf("%s is a dead letter (%s)%s", what, cmp.Or(j.Reason, StateFailed), why)
		return Explain(CodeJobFailed, "", reason, Advise("retry it with %s", Command("outbox retry")), nil)
	}
	state := j.State
	if !j.At.IsZero() {
		state += " until " + j.At.Format(time.RFC3339)
	}
	return Explain(CodeTimeout, "", what+" is still "+state+why, Advise("the job continues, so ask again, or use a longer %s", OptionTimeout), nil)
}
