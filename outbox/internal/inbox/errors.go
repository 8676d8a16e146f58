package inbox

import (
	"errors"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Package outbox exports these errors, and documents them.
var (
	ErrNotNow   = errors.New("not now")
	ErrNever    = errors.New("the message can never be handled")
	ErrRemoved  = errors.New("the sender canceled the message")
	ErrReadOnly = errors.New("a View is read-only")
	ErrTxDone   = errors.New("the transaction has finished")
)

var errTemporary = errors.New("the receiver has no data directory, so a write to its inbox would be lost at the next restart; set Config.DataDir")

type refusal struct {
	status wirefmt.Status
	err    error
}

func (r *refusal) Error() string               { return r.err.Error() }
func (r *refusal) Unwrap() error               { return r.err }
func (r *refusal) ReplyStatus() wirefmt.Status { return r.status }
