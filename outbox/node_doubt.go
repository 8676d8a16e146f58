package outbox

import (
	"errors"

	"github.com/parley-mesh/parley/unicast"
)

// This file tracks the messages for a node whose handlers may have run without reporting an outcome.

// markDoubtful ensures that Entry.MaybeHandled stays set if a queued message for a node becomes a dead letter.
func (c *change) markDoubtful(id ID) {
	if queued(c.tx, id).value != nil {
		c.writeAssignment(id, assignment{doubtful: true})
	}
}

// unanswered detects the messages that a receiver had when it crashed. Its next instance has no record of them.
type unanswered struct {
	instance uint64 // of the receiver
	last     uint64 // the last message that this instance has not answered, or 0
	lostUpTo uint64 // the last message that an earlier instance never answered, or 0
}

func (u *unanswered) setInstance(instance uint64) {
	if instance != u.instance {
		*u = unanswered{instance: instance, lostUpTo: max(u.lostUpTo, u.last)}
	}
}

func (u *unanswered) answeredBy(instance uint64) {
	u.setInstance(instance)
	u.last = 0
}

// noteUnanswered records the messages of a flight that has failed with err.
func (f *flight) noteUnanswered(err error) {
	failure, ok := errors.AsType[*unicast.Error](err)
	// A receiver reports that it is busy while its handler runs.
	wasNotSent := ok && failure.Outcome == unicast.NotDelivered && !errors.Is(err, unicast.ErrBusy) && len(f.batches) == 1
	if err == nil || wasNotSent {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	u := &f.q.unanswered
	for _, b := range f.batches {
		if len(b.ends) > 0 {
			u.setInstance(b.at.Instance)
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
