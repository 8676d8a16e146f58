package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
)

// Outcomes of a message that has failed. The error of a call that sends a message matches exactly one of them, unless
// it matches [ErrIncomplete], in which case each receiver has its own outcome in [Receipt.Failed].
var (
	ErrNotDelivered   = errors.New("not delivered")   // no handler has received the message, so it is safe to retry
	ErrHandlerFailed  = errors.New("handler failed")  // the handler ran and returned an error
	ErrUnknownOutcome = errors.New("unknown outcome") // the message may have been handled; see Key for safe retries
)

// Common causes of errors. A timeout matches [context.DeadlineExceeded], and a canceled call [context.Canceled].
//
// ErrForbidden matches every denial by a policy, and can accompany another cause. For example, the error for a job that
// became a dead letter because its receiver denied it also matches ErrJobFailed. A push has no reply, so its sender
// does not learn of a denial.
var (
	ErrNoAgent     = errors.New("the agent is unavailable")   // the local agent, or the host of a shared outbox, is down
	ErrUnknownNode = errors.New("unknown node")               // no node has that name
	ErrLeft        = errors.New("the node has left")          // the node has left the cluster
	ErrFailed      = errors.New("the node has failed")        // the node has crashed or is unreachable
	ErrEmptyGroup  = errors.New("the group is empty")         // the group has no live member
	ErrNoListener  = errors.New("no listener")                // the topic has no listener, or no subscriber
	ErrBusy        = errors.New("busy")                       // the agent or the receiver has reached a limit
	ErrForbidden   = errors.New("forbidden")                  // a policy does not allow the call
	ErrIncomplete  = errors.New("some receivers have failed") // a broadcast or an acknowledged publish missed a receiver
	ErrNotFound    = errors.New("not found")                  // the agent has no such job or map
	ErrJobFailed   = errors.New("the job has failed")         // the job is a dead letter
	ErrJobCanceled = errors.New("the job was canceled")       // the job was canceled before it was done
	ErrNoJobResult = errors.New("the job has no result")      // the job is done, but no result was kept
	ErrSkipped     = fanout.ErrSkipped                        // a query had stopped before it reached the node
	ErrClosed      = net.ErrClosed                            // the Client is closed
)

// Errors that a [Handler] can return or wrap to control the retries of a stored message. For other messages, they
// are ordinary failures.
var (
	ErrNotNow = errors.New("not now") // retry later, without counting a failed attempt
	ErrNever  = errors.New("never")   // do not retry; make the message a dead letter immediately
)

// NotNowFor returns an [ErrNotNow] that requests the next attempt after d.
func NotNowFor(d time.Duration) error { return notNowError(d) }

type notNowError time.Duration

func (e notNowError) Error() string { return "not now; retry in " + time.Duration(e).String() }
func (e notNowError) Unwrap() error { return ErrNotNow }

var outcomes = map[string]error{
	api.NotDelivered:  ErrNotDelivered,
	api.HandlerFailed: ErrHandlerFailed,
	api.Unknown:       ErrUnknownOutcome,
}

var causes = map[api.Code]error{
	api.CodeTimeout:      context.DeadlineExceeded,
	api.CodeUnreachable:  ErrNoAgent,
	api.CodeUnavailable:  ErrNoAgent,
	api.CodeUnknownNode:  ErrUnknownNode,
	api.CodeNodeLeft:     ErrLeft,
	api.CodeNodeFailed:   ErrFailed,
	api.CodeEmptyGroup:   ErrEmptyGroup,
	api.CodeNoListener:   ErrNoListener,
	api.CodeBusy:         ErrBusy,
	api.CodeForbidden:    ErrForbidden,
	api.CodePartial:      ErrIncomplete,
	api.CodeNoMessage:    ErrNotFound,
	api.CodeNoMap:        ErrNotFound,
	api.CodeJobFailed:    ErrJobFailed,
	api.CodeJobCancelled: ErrJobCanceled,
	api.CodeNoResult:     ErrNoJobResult,
}

// Error is the type of the errors that this package returns. Use [errors.Is] to test for its outcome and its cause.
type Error struct {
	// Code is a stable error code, such as "no_listener" or "too_large". The command line, the HTTP gateway and the
	// other clients use the same codes, which docs/reference/commands.md lists.
	Code string

	// Message describes what failed and how to fix it. It can contain text from a remote handler.
	Message string

	// ExitCode and Output are the exit code and standard output of a command that failed while handling a request. They
	// are zero for other errors.
	ExitCode int
	Output   []byte

	outcome  string
	isDenied bool
	cause    error
}

// Error returns the message.
func (e *Error) Error() string { return "parley: " + e.Message }

// Is reports whether target is the error's outcome or one of its causes.
func (e *Error) Is(target error) bool {
	if target == ErrForbidden && e.isDenied {
		return true
	}
	return target != nil && (target == outcomes[e.outcome] || target == causes[api.Code(e.Code)])
}

// Unwrap returns the local cause of the error, such as the error of the call's context, or nil.
func (e *Error) Unwrap() error { return e.cause }

func newError(code api.Code, outcome, message string, cause error) *Error {
	if !strings.Contains(message, outcome) {
		message += " (" + outcome + ")"
	}
	return &Error{Code: string(code), Message: message, outcome: outcome, cause: cause}
}

func usage(format string, args ...any) *Error {
	return newError(api.CodeUsage, "", fmt.Sprintf(format, args...), nil)
}

func errClosed(outcome string) *Error {
	return newError(api.CodeCanceled, outcome, "the client is closed", ErrClosed)
}

func interrupted(ctx context.Context, outcome string) *Error {
	switch {
	case context.Cause(ctx) == ErrClosed:
		return errClosed(outcome)
	case ctx.Err() == context.DeadlineExceeded:
		return newError(api.CodeTimeout, outcome, "the call timed out", await.Cause(ctx))
	}
	return newError(api.CodeCanceled, outcome, "the call was canceled", await.Cause(ctx))
}

func publicError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	f, ok := errors.AsType[*api.Fault](err)
	if !ok {
		return newError(api.CodeInternal, "", err.Error(), err)
	}
	isDone := ctx.Err() != nil
	isOutage := f.Code == api.CodeUnreachable || f.Code == api.CodeUnavailable
	if isDone && (f.Code == api.CodeCanceled || isOutage && ctx.Err() == context.Canceled) {
		return interrupted(ctx, f.Outcome)
	}
	e := newError(f.Code, f.Outcome, f.Message, nil)
	e.ExitCode, e.Output, e.isDenied = f.ExitCode, f.Output, f.Denied
	if isDone && (f.Code == api.CodeTimeout || isOutage || f.Code == api.CodeNoReply) {
		e.cause = await.Cause(ctx)
	}
	return e
}

// withGoAdvice rewrites the advice in a locally created api.Fault so that it refers to the Go client's API.
func withGoAdvice(err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f.In(api.GoClient)
	}
	return err
}

func receiverError(f api.Failure) error {
	e := newError(f.Code, f.Outcome, f.Error, nil)
	e.isDenied = f.Denied
	return e
}
