package outbox

import (
	"errors"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// deliver sends the messages of q in their order, and waits between attempts that fail.
// It ends when there is nothing left to do.
func (o *Outbox) deliver(q *queue) {
	silent, notNow := whileSilent, whileNotNow
	var stalled stall
	collect := false
	for o.goesOn(q) {
		before := o.stateOf(q)
		reply, err := o.attempt(q, collect)
		collected := collect
		collect = errors.Is(err, unicast.ErrBusy) && o.followRun(q)
		if collect {
			silent.Reset()
			continue // the next batch gets the result
		}

		st := o.stateOf(q)
		advanced := st.acked > before.acked
		if advanced {
			silent.Reset()
			notNow.Reset()
		}
		pause, why := &silent, reply.Text
		switch {
		case err != nil:
			why = err.Error()
		case reply.Verdict == codec.OutboxFailed && int64(st.attempts) < o.cfg.nodeAttempts:
			silent.Reset()
			pause = o.cfg.backoffAfter(st.attempts)
		case reply.Verdict == codec.OutboxNotNow, reply.Verdict == codec.OutboxDamaged:
			silent.Reset()
			pause = &notNow
			o.warnIfStalled(q, &stalled, why)
		case advanced || reply.probe || collected:
			continue // without progress the back-off stays: the next batch may find no answer again
		default: // answered without progress, as when a stream begins anew
			why = ""
		}
		unheard := reply.Note == codec.NoteNoListener || errors.Is(err, unicast.ErrNoListener)
		if o.waitFor(q, pause.Next(), why, unheard) {
			silent.Reset()
			notNow.Reset()
		}
	}
}

func (o *Outbox) stateOf(q *queue) state {
	o.mu.Lock()
	defer o.mu.Unlock()
	return q.state
}

// offer records that the receiver may see all queued messages, before it can. A message beyond
// state.offered is certainly unhandled and can expire at once.
func (o *Outbox) offer(q *queue) error {
	if st := o.stateOf(q); st.offered+1 >= st.next {
		return nil
	}
	return o.do(o.ctx, func(c *change) error {
		st := c.state(q.node) // a running queue is not evicted
		st.offered = st.next - 1
		return nil
	})
}
