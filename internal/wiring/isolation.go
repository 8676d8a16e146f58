package wiring

import (
	"context"
	"errors"
)

// Isolator lets a stored group job run alone in a worker process, so that a crash can be attributed to that job.
// The agent's hub implements it for its listeners. Its methods are safe for concurrent use.
type Isolator interface {
	// Isolate reserves a worker for the message with that ID, and waits until the worker's other jobs have finished.
	// ctx limits only that wait. On success, the caller runs the handler and then calls release.
	//
	// The error matches unicast.ErrBusy if all workers are reserved, or is ErrWorkerSurvived or the cause of ctx.
	Isolate(ctx context.Context, id, group, topic string) (release func(), err error)

	// IsReserved reports whether all workers for the group and topic are reserved. It must not block.
	IsReserved(group, topic string) bool
}

// ErrWorkerSurvived means that a job needs no isolation, because its worker did not crash: it only lost its connection,
// and still has the job.
var ErrWorkerSurvived = errors.New("its worker has reconnected and still has the job")

// ErrInterrupted is the cause of the error of a stored job whose worker shut down gracefully before the job finished.
// The job is not at fault, so it is retried without using an attempt.
var ErrInterrupted = errors.New("its listener shut down while the handler was running")

// CrashError is the error of a stored job whose worker process disappeared. Any job in that process may be the cause.
type CrashError struct{ Err error }

func (e CrashError) Error() string { return e.Err.Error() }
func (e CrashError) Unwrap() error { return e.Err }
