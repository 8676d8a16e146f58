package wiring

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// The errors in this file are structured, so that the agent can reword the library's errors for the command line
// without parsing their text.

// ErrBusy is unicast.ErrBusy, for the packages that cannot import unicast.
var ErrBusy = errors.New(wiretext.Busy)

// InterruptedError reports how far an operation had progressed when it was stopped.
type InterruptedError struct {
	State   error // what the operation was waiting for, or had left undone
	Cause   error // why it stopped; usually a context's error
	IsStale bool  // State is the failure of an earlier attempt
}

func Interrupted(state, cause error) error { return &InterruptedError{State: state, Cause: cause} }

func (e *InterruptedError) Error() string {
	if e.IsStale {
		return fmt.Sprintf("%v, when last tried: %v", e.State, e.Cause)
	}
	return fmt.Sprintf("%v: %v", e.State, e.Cause)
}

func (e *InterruptedError) Unwrap() []error { return []error{e.State, e.Cause} }

// UnsyncedError means that a wait for a shared state was interrupted before the state had synchronized.
type UnsyncedError struct {
	Cause   error // the context's cause
	Missing error // what the state was waiting for
}

func (e *UnsyncedError) Error() string { return fmt.Sprintf("%v: %v", e.Cause, e.Missing) }
func (e *UnsyncedError) Unwrap() error { return e.Cause }

// WithdrawnError wraps the lookup error of a node that accepted calls until recently. It distinguishes a node that
// is shutting down from one that never had a Messenger.
type WithdrawnError struct{ Err error }

func (e WithdrawnError) Error() string { return e.Err.Error() }
func (e WithdrawnError) Unwrap() error { return e.Err }

// ExcludedMemberError reports that a group is empty because this node's policy excludes the node that claims to be in it.
type ExcludedMemberError struct{ Node string }

func (e ExcludedMemberError) Error() string { return wiretext.MemberExcluded + e.Node + " enter it" }

// UnfinishedError lists the work that a Messenger's shutdown did not finish.
type UnfinishedError struct {
	Work  string // such as "1 handler running"
	Cause error
}

func (e *UnfinishedError) Error() string { return fmt.Sprintf("%s: %v", e.Work, e.Cause) }
func (e *UnfinishedError) Unwrap() error { return e.Cause }

// ExitError is the error of a handler whose command has failed. A Messenger sends the exit code and the output to the
// caller of a request, in addition to the text.
type ExitError struct {
	Text   string
	Code   int // not 0
	Output []byte
}

func (e *ExitError) Error() string { return e.Text }

// FailedNode is an error that reports whether its node is considered dead.
type FailedNode interface{ NodeFailed() bool }

// Reasoner is an error that also has a short text without the operation and the node, for use in an outer error that
// already names them.
type Reasoner interface{ Reason() string }
