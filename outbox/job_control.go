package outbox

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Remove deletes a queued message, a delayed message or a dead letter, and releases its idempotency key. The
// state of its [Job] becomes [JobCancelled]. Remove returns the Entry without the body. If Entry.MaybeHandled
// is set, the message may have been delivered or may be in flight. For a job that is done, Remove returns
// ErrNotFound and keeps the result.
//
// If a handler is running for the message, Remove cancels its context with the cause [ErrRemoved] and sets
// Entry.Cancelled. It does not wait for the handler to return. The handler keeps running if the receiver does
// not respond within two seconds. For a group member, the
// cancellation is retried in the background until the member responds or this Outbox stops delivering. An
// agent that has passed the message to a remote client responds only once that client has stopped handling it.
//
// Errors:
//   - ErrNotFound, ErrClosed, *StoreError
//   - the context's error, combined with ErrUncertain if the message may have been removed
func (o *Outbox) Remove(ctx context.Context, id ID) (Entry, error) {
	var e Entry
	var runsAt string
	var cancel wirefmt.OutboxRun
	var job *attempt
	var wasLost bool
	var mayBeForgotten func() bool
	err := o.do(ctx, func(c *change) error {
		m := locate(c.tx, id)
		if m.location == nowhere {
			return ErrNotFound
		}
		c.unassignUnsent(m.ID)
		e = o.entryOf(c.tx, &m)
		c.rekey(m.ID, m.value, 0)
		switch m.location {
		case inQueue:
			runsAt, cancel = o.whereRunning(c.tx, m.stored)
			job, wasLost = attemptAt(c.tx, m.stored), readAssignment(c.tx, m.ID).maybeHandled()
			mayBeForgotten = o.watchReceipt(m.ID)
			c.rememberCancellation(job)
			c.withdraw(m.stored)
		case inDelayed:
			c.undelay(m.stored, e.At.UnixMilli())
		case inDeadLetters:
			c.dropDeadLetter(m.ID, m.order)
		}
		c.storeResult(id, jobResultOf(&e, fateRemoved))
		return nil
	})
	if err != nil {
		return Entry{}, fmt.Errorf("outbox: remove %v: %w", id, err)
	}
	o.count(&o.stats.Removed, 1)
	if job != nil {
		switch o.cancelJob(ctx, job) {
		case handlerStopped:
			e.Cancelled = true
		case neverStarts:
			if !mayBeForgotten() {
				e.Running, e.MaybeHandled = time.Time{}, wasLost
			}
		}
	} else if runsAt != "" {
		e.Cancelled = o.cancelRun(ctx, runsAt, cancel)
	}
	return e, nil
}

func (c *change) withdraw(s stored) {
	if st := c.state(s.Node); st != nil && s.Seq == st.acked+1 {
		c.then(func() { // the next message need not wait for this one's backoff
			c.o.queues[s.Node].problem = ""
			await.Signal(c.o.queues[s.Node].wake)
		})
	}
	c.dequeue(s)
	c.unindexJob(s.ID, s.value)
}

// Retry moves a dead letter to the end of its queue, resets its attempts and TTL, and returns its ID. The ID
// is new unless the message has Options.Result, At or Attempts, or was delayed by [NotNowFor]. If
// Entry.MaybeHandled is set, the message may be handled twice, and the flag stays set.
//
// For a queued or delayed message, Retry keeps the ID, resets the failed attempts, and skips the remaining
// backoff or delay. Message.Attempt continues to count.
//
// Errors: those of Remove, *FullError, and *DamagedError for an unreadable record.
func (o *Outbox) Retry(ctx context.Context, id ID) (ID, error) {
	return o.retry(ctx, id, false)
}

func (o *Outbox) retry(ctx context.Context, id ID, uniqueID bool) (ID, error) {
	now := id
	err := o.doOp(ctx, &op{extraSize: 1, apply: func(c *change) (err error) {
		switch m := locate(c.tx, id); m.location {
		case nowhere:
			err = ErrNotFound
		case inQueue:
			c.retryQueued(m.ID)
		case inDelayed:
			if readAssignment(c.tx, id).failures > 0 {
				c.resetFailures(id)
			}
			c.enqueueDelayed(m.stored)
		case inDeadLetters:
			now, err = c.requeueDeadLetter(&m, uniqueID)
		}
		return err
	}})
	if err != nil {
		return ID{}, fmt.Errorf("outbox: retry %v: %w", id, err)
	}
	o.count(&o.stats.Retried, 1)
	return now, nil
}

func (c *change) retryQueued(seqID ID) {
	if protocol.IsGroup(seqID.Node) {
		c.resetFailures(seqID)
		return
	}
	if st := c.state(seqID.Node); st.failed == seqID.Seq {
		c.addFreeStarts(seqID, st.attempts&^attemptsNever) // the message keeps its ID, so its attempt number must not repeat
		st.attempts = 0
	}
	c.then(func() {
		q := c.o.queues[seqID.Node]
		if q.paused.seq == seqID.Seq {
			q.paused = headPause{}
		}
		await.Signal(q.wake)
	})
}

// requeueDeadLetter implements Retry for a dead letter. If uniqueID is set, any new ID is unique across nodes. After an
// error, nothing has changed.
func (c *change) requeueDeadLetter(m *located, uniqueID bool) (ID, error) {
	o := c.o
	r, err := m.decode()
	if err != nil {
		return ID{}, err
	}
	r.setTTL(r.ttl, o.clock.now())
	rand.Read(r.stream[protocol.LineageBytes:])
	value := r.encode(m.ID)
	if err := c.admitReceiver(m.Node); err != nil {
		return ID{}, err
	}
	if uniqueID && r.jobID == 0 {
		c.requireUniqueSeq(m.Node)
	}
	kept := assignment{crashes: min(readAssignment(c.tx, m.ID).crashes, isolated), uncertainBeforeRetry: o.entryOf(c.tx, m).MaybeHandled}
	seqID := c.enqueue(m.Node, r.expires, value)
	if kept != (assignment{}) {
		c.writeAssignment(seqID, kept)
	}
	id := jobIDOf(seqID, value)
	c.dropDeadLetter(m.ID, m.order)
	if id != m.jobID() {
		c.rekey(m.ID, m.value, id.Seq)
		c.storeResult(m.ID, jobResult{fate: fateRetried, detail: id.Seq})
	}
	return id, nil
}
