package api

import (
	"cmp"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// JobCall asks for the state of a stored message, after an action or a wait.
type JobCall struct {
	ID     string
	Action string // JobCancel, JobRetry or empty
	Wait   bool   // until the job has ended. At the context's deadline the call succeeds with the present state
}

// Actions of a JobCall.
const (
	JobCancel = "cancel" // a job that is done or cancelled stays as it is
	JobRetry  = "retry"  // for a job that is done or cancelled it fails with CodeRefused
)

// States of a Job. An OutboxEntry that is no dead letter has one of the first two.
const (
	StateDelayed   = "delayed"
	StateWaiting   = "waiting"
	StateRunning   = "running"
	StateDone      = "done"
	StateFailed    = "failed"
	StateCancelled = "cancelled"
)

// Job is the state of a stored message. Programs get it, so it has neither the body nor the idempotency key.
type Job struct {
	ID       string    `json:"id"`
	State    string    `json:"state"`
	Reason   string    `json:"reason,omitempty"` // of StateFailed: failed, expired, damaged, unknown
	Why      string    `json:"why,omitempty"`    // the last error, why it waits, or why it has no result
	Topic    string    `json:"topic,omitempty"`  // unknown once a message without JobOptions is delivered
	Attempts int       `json:"attempts"`         // failures of its handler
	At       time.Time `json:"at,omitzero"`      // when a delayed job begins
	Ended    time.Time `json:"ended,omitzero"`
	Member   string    `json:"member,omitempty"` // of its group

	MaybeHandled bool `json:"maybe_handled,omitempty"` // its receiver may have seen it
	HasResult    bool `json:"has_result,omitempty"`

	// These do not travel as JSON.
	Result     []byte `json:"-"` // not nil with HasResult
	HasOptions bool   `json:"-"` // it was stored with JobOptions
	IsBehind   bool   `json:"-"` // Why is about another message
	PlainWhy   string `json:"-"` // Why without the receiver's suggestion, if it has one
}

// HasFinished reports whether the state changes only by a further call.
func (j Job) HasFinished() bool {
	return j.State == StateDone || j.State == StateFailed || j.State == StateCancelled
}

// CheckResult returns the fault that says why j has no result, or nil if it has one.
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
