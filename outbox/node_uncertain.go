package outbox

import (
	"errors"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// This file tracks the messages for a node whose handlers may have run without reporting an outcome.

// markPossiblyHandled ensures that Entry.MaybeHandled stays set if a queued message for a node becomes a dead letter.
func (c *change) markPossiblyHandled(id ID) {
	if queued(c.tx, id).value != nil {
		a := readAssignment(c.tx, id)
		a.uncertainty.raise(possiblyHandled)
		c.writeAssignment(id, a)
	}
}

func (c *change) addFreeStarts(id ID, n uint32) {
	if n > 0 && queued(c.tx, id).value != nil {
		a := readAssignment(c.tx, id)
		a.freeStarts += n
		c.writeAssignment(id, a)
	}
}

// noteUnfinished records why the receiver has not handled the message id, and reports whether that is a failure.
func (c *change) noteUnfinished(id ID, reply *wirefmt.OutboxReply) (hasFailed bool) {
	hasFailed = reply.Verdict == wirefmt.OutboxFailed
	wasStopped := reply.Note == wirefmt.NoteStopped
	if wasStopped || hasFailed && delivery.IsUnreported(reply.Text) {
		c.markPossiblyHandled(id)
	}
	if !wasStopped {
		return hasFailed
	}
	if readAssignment(c.tx, id).freeStarts >= maxFreeStarts {
		return true
	}
	c.addFreeStarts(id, 1)
	return false
}

// unanswered tracks the messages that were in flight when a receiver crashed, because the restarted receiver has no
// record of them.
type unanswered struct {
	instance uint64 // the receiver's current instance
	last     uint64 // the last message sent to this instance without a reply, or 0
	lostUpTo uint64 // the last message that an earlier instance never acknowledged, or 0
	crashes  uint32 // number of instances that left messages up to lostUpTo unacknowledged
}

// freeCrashes is the number of crashes after which the messages that were in flight are sent one at a time. Only then
// can a crash be attributed to one of them.
const freeCrashes = 2

func (u *unanswered) isolates(seq uint64) bool { return u.crashes >= freeCrashes && seq <= u.lostUpTo }

// setInstance records the instance that will receive the next batch. acked is the last message that the receiver has
// acknowledged. If the previous instance crashed while it had only an isolated message, setInstance returns that
// message's number, and otherwise 0.
func (u *unanswered) setInstance(instance, acked uint64) (culprit uint64) {
	if instance == u.instance {
		return 0
	}
	if u.lostUpTo <= acked {
		u.crashes = 0
	}
	switch {
	case u.last <= acked:
	case u.isolates(u.last):
		culprit = u.last
	default:
		u.crashes++
	}
	u.instance, u.last, u.lostUpTo = instance, 0, max(u.lostUpTo, u.last)
	return culprit
}

// noteInstance checks whether the receiver of q has restarted, and counts a failure for the message that crashed it.
func (o *Outbox) noteInstance(q *queue) error {
	var culprit uint64
	o.mu.Lock()
	if at, isOnline := o.online[q.node]; isOnline {
		culprit = q.unanswered.setInstance(at.Instance, q.state.acked)
	}
	o.mu.Unlock()
	if culprit == 0 {
		return nil
	}
	return o.do(o.ctx, func(c *change) error {
		id := ID{q.node, culprit}
		c.markPossiblyHandled(id)
		c.noteFailure(id, "the receiver crashed while it had the message")
		return nil
	})
}

// lostStarts returns how often a handler may have started a message before the receiver crashed. It omits the
// starts that count as failures.
func (u *unanswered) lostStarts(seq uint64) uint32 {
	if seq > u.lostUpTo {
		return 0
	}
	return u.crashes
}

func (f *flight) noteUnanswered(err error) {
	failure, ok := errors.AsType[*unicast.Error](err)
	// ErrBusy does not prove that the batch was not delivered: a receiver also returns it while it is still handling a
	// message from the batch.
	wasNotSent := ok && failure.Outcome == unicast.NotDelivered && !errors.Is(err, unicast.ErrBusy) && len(f.batches) == 1
	if err == nil || wasNotSent {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	u := &f.q.unanswered
	for _, b := range f.batches {
		if len(b.ends) > 0 {
			u.last = max(u.last, b.ends[len(b.ends)-1].seq)
		}
	}
}

// wasLost reports whether the receiver may have been handling a message when it crashed.
func (o *Outbox) wasLost(id ID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[id.Node]
	return q != nil && id.Seq <= q.unanswered.lostUpTo
}
