package outbox

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// Remove deletes a waiting or delayed message or a dead letter, and forgets its idempotency key. It
// returns the Entry without the body. If Entry.MaybeHandled is set, the message may have been
// delivered or be in flight. Its [Job] is then cancelled. A job that is done is not found, and keeps its result.
//
// If a handler runs for the message, Remove ends its context with the cause [ErrRemoved], and sets
// Entry.Cancelled. It does not wait for the handler. A receiver that does not answer within two seconds,
// or whose release predates cancelling, lets the handler run on. The member of a group is asked again in the
// background until it answers, for as long as this Outbox delivers. An agent whose remote client has the message
// answers only when that client has stopped.
//
// Errors:
//   - ErrNotFound, ErrClosed, *StoreError
//   - the error of ctx, with ErrUncertain if the message may have been removed
func (o *Outbox) Remove(ctx context.Context, id ID) (Entry, error) {
	var e Entry
	var runsAt string
	var cancel codec.OutboxRun
	var job *attempt
	var wasLost bool
	var mayBeForgotten func() bool
	err := o.do(ctx, func(c *change) error {
		m := locate(c.tx, id)
		if m.shelf == nowhere {
			return ErrNotFound
		}
		e = o.entryOf(c.tx, &m)
		c.rekey(m.ID, m.value, 0)
		switch m.shelf {
		case inQueue:
			runsAt, cancel = o.whereRunning(c.tx, m.stored)
			job, wasLost = attemptAt(c.tx, m.stored), readAssignment(c.tx, m.ID).doubtful
			mayBeForgotten = o.watchReceipt(m.ID)
			c.withdraw(m.stored)
		case amongDelayed:
			c.undelay(m.stored, e.At.UnixMilli())
		case amongDead:
			c.dropAside(m.ID, m.order)
		}
		c.end(id, endingOf(&e, fateRemoved))
		return nil
	})
	if err != nil {
		return Entry{}, fmt.Errorf("outbox: remove %v: %w", id, err)
	}
	o.count(&o.stats.Removed, 1)
	if job != nil {
		switch o.cancelJob(ctx, job) {
		case handlerEnded:
			e.Cancelled = true
		case neverBegins:
			if !mayBeForgotten() {
				e.Running, e.MaybeHandled = time.Time{}, wasLost
			}
		}
	} else if runsAt != "" {
		e.Cancelled = o.cancelRun(ctx, runsAt, cancel)
	}
	return e, nil
}

// withdraw takes a removed message out of its queue.
func (c *change) withdraw(s stored) {
	if st := c.state(s.Node); st != nil && s.Seq == st.acked+1 {
		c.then(func() { // the next message need not wait out this one's back-off
			c.o.queues[s.Node].problem = ""
			signal(c.o.queues[s.Node].wake)
		})
	}
	c.dequeue(s)
	c.dropPlace(s.ID, s.value)
}

// Retry requeues a dead letter at the end of its queue, with all its attempts and its full time to live, and returns
// its ID. That is a new one unless the message has Options.Result, At or Attempts, or was delayed by [NotNowFor].
// If Entry.MaybeHandled is set, it may be handled twice.
//
// A waiting or delayed message keeps its ID: Retry resets its failed attempts and ends the back-off or the delay.
//
// Errors: those of Remove, *FullError, and *DamagedError for an unreadable record.
func (o *Outbox) Retry(ctx context.Context, id ID) (ID, error) {
	now := id
	err := o.doOp(ctx, &op{room: 1, apply: func(c *change) (err error) {
		switch m := locate(c.tx, id); m.shelf {
		case nowhere:
			err = ErrNotFound
		case inQueue:
			c.hurry(m.ID)
		case amongDelayed:
			if readAssignment(c.tx, id).failures > 0 {
				c.resetFailures(id)
			}
			c.begin(m.stored)
		case amongDead:
			now, err = c.revive(&m)
		}
		return err
	}})
	if err != nil {
		return ID{}, fmt.Errorf("outbox: retry %v: %w", id, err)
	}
	o.count(&o.stats.Retried, 1)
	return now, nil
}

// hurry is Retry for a waiting message.
func (c *change) hurry(place ID) {
	if codec.IsGroup(place.Node) {
		c.resetFailures(place)
		return
	}
	if st := c.state(place.Node); st.failed == place.Seq {
		st.attempts = 0
	}
	c.then(func() {
		q := c.o.queues[place.Node]
		if q.paused.seq == place.Seq {
			q.paused = headPause{}
		}
		signal(q.wake)
	})
}

// revive is Retry for a dead letter. After an error nothing has changed.
func (c *change) revive(m *located) (ID, error) {
	o := c.o
	r, err := m.decode()
	if err != nil {
		return ID{}, err
	}
	r.live(r.ttl, o.clock.now())
	r.stream = newStream()
	value := r.encode(m.ID)
	o.mu.Lock()
	used := max(c.used, o.used+o.reserved)
	o.mu.Unlock()
	if used+cost(len(value)) > o.cfg.MaxBytes {
		return ID{}, &FullError{What: "messages", Used: used, Size: cost(len(value)), Limit: o.cfg.MaxBytes}
	}
	if err := c.admitReceiver(m.Node); err != nil {
		return ID{}, err
	}
	id := handleOf(c.enqueue(m.Node, r.expires, value), value)
	c.dropAside(m.ID, m.order)
	if id != m.handle() {
		c.rekey(m.ID, m.value, id.Seq)
		c.end(m.ID, ending{fate: fateRetried, detail: id.Seq})
	}
	return id, nil
}
