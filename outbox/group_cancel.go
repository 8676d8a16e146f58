package outbox

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/unicast"
)

func attemptAt(tx kv.Tx, s stored) *attempt {
	if !protocol.IsGroup(s.Node) {
		return nil
	}
	a := readAssignment(tx, s.ID)
	if a.member == "" {
		return nil
	}
	r, _ := s.decode()
	return newAttempt(s.Seq, &r, a)
}

// watchReceipt returns a function that reports whether the member may have discarded its receipt for the message since
// watchReceipt was called. A member without the receipt responds as if the job had never started.
func (o *Outbox) watchReceipt(id ID) (mayBeForgotten func() bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := o.taskOfLocked(id)
	return func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return t == nil || t.handled // without a task, a scan may be about to resume the attempt
	}
}

type cancelOutcome uint8

const (
	notCancelled cancelOutcome = iota // the cancellation failed, or its outcome is unknown
	handlerStopped
	neverStarts
)

// cancelJob cancels the handler of a removed message, or prevents it from starting. If that takes too long, the
// cancellation continues in the background.
func (o *Outbox) cancelJob(ctx context.Context, at *attempt) cancelOutcome {
	cancelled := make(chan cancelOutcome, 1)
	o.mu.Lock()
	inBackground := !o.closed && o.delivering.Err() == nil
	if inBackground {
		o.tasks.Go(func() {
			cancelled <- o.repeatCancel(at)
			o.forgetCancellation(at)
		})
	}
	o.mu.Unlock()
	if !inBackground {
		if o.cancelRun(ctx, at.member, at.cancellation()) {
			return handlerStopped
		}
		return notCancelled
	}
	select {
	case outcome := <-cancelled:
		return outcome
	case <-time.After(2 * o.answerTime(at.member)):
	case <-ctx.Done():
	}
	return notCancelled
}

func (at *attempt) cancellation() wirefmt.OutboxRun {
	return wirefmt.OutboxRun{ID: at.query.ID, Seq: at.query.Seq, Cancel: true}
}

// repeatCancel retries a cancellation until it is certain that no handler is running or will start for the attempt.
// It gives up when delivery stops, the member restarts, or a handler would have timed out.
func (o *Outbox) repeatCancel(at *attempt) cancelOutcome {
	ctx, cancel := context.WithTimeout(o.delivering, timeout.Default)
	defer cancel()
	backoff := noReplyBackoff
	for !o.hasRestarted(at) {
		answer, err := o.askRun(ctx, delivery.AttemptTimeout, at.member, at.cancellation())
		if err == nil && answer.Seq == at.query.Seq {
			return handlerStopped
		}
		cannotCancel := errors.Is(err, unicast.ErrNoListener) // the member's inbox is closed
		if err == nil || cannotCancel {
			// The job may still be in transit or waiting for a slot. A query prevents such an attempt from starting.
			result, err := o.queryResult(ctx, o.answerTime(at.member), at)
			if err == nil && result.State == wirefmt.AttemptNotBegun {
				return neverStarts
			}
			if cannotCancel || err == nil && result.State != wirefmt.AttemptPending {
				return notCancelled
			}
		}
		if isPermanent(err) || !backoff.Sleep(ctx) {
			return notCancelled
		}
	}
	return notCancelled
}

func (o *Outbox) hasRestarted(at *attempt) bool {
	current := o.instanceOf(at.member)
	return current != 0 && at.query.Instance != 0 && current != at.query.Instance
}
