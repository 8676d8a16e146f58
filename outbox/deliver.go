package outbox

import (
	"errors"
	"time"

	"go.etcd.io/bbolt"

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
		case reply.Verdict == codec.OutboxFailed && int64(st.attempts) < o.peek(ID{q.node, st.failed}).attemptLimit(o.cfg.nodeAttempts):
			silent.Reset()
			pause = o.cfg.backoffAfter(st.attempts)
		case reply.Verdict == codec.OutboxNotNow && reply.Pause > 0:
			silent.Reset()
			o.pauseHead(q, reply.Last+1, boundedPause(reply.Pause), why)
			continue
		case reply.Verdict == codec.OutboxNotNow:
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

// peek returns the record at seqID without its body. It is empty if it is gone or cannot be read.
func (o *Outbox) peek(seqID ID) *record {
	var r record
	_ = o.store.View(func(tx *bbolt.Tx) (err error) { // the next batch meets the error
		r, err = queued(tx, seqID).decode()
		return err
	})
	r.body = nil
	return &r
}

// headPause is the wait that a handler has asked for with NotNowFor.
type headPause struct {
	seq   uint64 // 0: none
	until time.Time
}

// pauseHead waits for d, or until the message at the head of q expires, is removed or is retried.
func (o *Outbox) pauseHead(q *queue, seq uint64, d time.Duration, why string) {
	head := ID{q.node, seq}
	if expires := o.peek(head).expires; expires > 0 {
		d = min(d, expires.sub(o.clock.now()))
	}
	until := time.Now().Add(d)
	o.setPause(q, headPause{seq, until})
	defer o.setPause(q, headPause{})
	for o.isPaused(head) && !o.removed(head) && o.delivering.Err() == nil {
		o.waitFor(q, time.Until(until), why, false)
	}
}

func (o *Outbox) setPause(q *queue, p headPause) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q.paused = p
}

func (o *Outbox) isPaused(seqID ID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[seqID.Node]
	return q != nil && q.paused.seq == seqID.Seq && time.Now().Before(q.paused.until)
}

func (o *Outbox) stateOf(q *queue) state {
	o.mu.Lock()
	defer o.mu.Unlock()
	return q.state
}

// offer records that the receiver may see all queued messages, before it can. A message beyond
// state.offered is certainly unhandled and can expire at once.
func (o *Outbox) offer(q *queue) error {
	if st := o.stateOf(q); st.offered+1 >= st.next || st.awaitsWatermark {
		return nil
	}
	return o.do(o.ctx, func(c *change) error {
		st := c.state(q.node) // a running queue is not evicted
		st.offered = st.next - 1
		return nil
	})
}
