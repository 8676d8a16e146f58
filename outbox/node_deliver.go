package outbox

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/unicast"
)

// deliver sends the messages of q in their order, and waits between attempts that fail.
// It ends when there is nothing left to do.
func (o *Outbox) deliver(q *queue) {
	noReply, notNow := noReplyBackoff, notNowBackoff
	var stalled stall
	collect := false
	for o.shouldContinue(q) {
		before := o.stateOf(q)
		reply, err := o.attempt(q, collect)
		collected := collect
		collect = errors.Is(err, unicast.ErrBusy) && o.awaitHandler(q)
		if collect {
			noReply.Reset()
			continue // the next batch gets the result
		}

		st := o.stateOf(q)
		advanced := st.acked > before.acked
		if advanced {
			noReply.Reset()
			notNow.Reset()
		}
		backoff, why := &noReply, reply.Text
		switch {
		case err != nil:
			why = err.Error()
		case reply.Verdict == codec.OutboxFailed && int64(st.attempts) < o.peek(ID{q.node, st.failed}).attemptLimit(o.cfg.nodeAttempts):
			noReply.Reset()
			backoff = o.cfg.backoffAfter(st.attempts)
		case reply.Verdict == codec.OutboxNotNow && reply.Pause > 0:
			noReply.Reset()
			o.pauseHead(q, reply.Last+1, clampDelay(reply.Pause), why)
			continue
		case reply.Verdict == codec.OutboxNotNow:
			noReply.Reset()
			backoff = &notNow
			o.warnIfStalled(q, &stalled, why)
		case advanced || reply.probe || collected:
			continue // without progress the back-off stays: the next batch may find no answer again
		default: // answered without progress, as when a stream begins anew
			why = ""
		}
		noListener := reply.Note == codec.NoteNoListener || errors.Is(err, unicast.ErrNoListener)
		if o.waitFor(q, backoff.Next(), why, noListener) {
			noReply.Reset()
			notNow.Reset()
		}
	}
}

// peek returns the record at seqID without its body. It is empty if it is gone or cannot be read.
func (o *Outbox) peek(seqID ID) *record {
	var r record
	_ = o.view(func(tx kv.Tx) (err error) { // the next batch meets the error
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

// running is the message of a queue that its receiver handles now.
type running struct {
	seq   uint64    // 0: none, as far as the sender knows
	since time.Time // zero: the handler waits for a slot
}

func (o *Outbox) askRun(ctx context.Context, limit time.Duration, node string, asked codec.OutboxRun) (codec.OutboxRun, error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeFor(node, limit))
	defer cancel()
	answer, err := o.sender.RequestReserved(ctx, node, protocol.TopicOutboxRun, asked.Append(o.requestHeader("")))
	if err != nil {
		return codec.OutboxRun{}, err
	}
	return codec.ParseOutboxRun(answer)
}

// awaitHandler waits while the receiver's handler runs for a message of q, and reports whether one did.
// It holds no batch meanwhile.
func (o *Outbox) awaitHandler(q *queue) (ran bool) {
	defer o.setRunning(q, codec.OutboxRun{})
	asked := codec.OutboxRun{ID: o.stateOf(q).stream}
	var cancelled uint64
	for {
		answer, err := o.askRun(o.delivering, delivery.AttemptTimeout, q.node, asked)
		if err != nil || answer.Seq == 0 {
			return ran
		}
		if !asked.Cancel && answer.Seq != asked.Seq && ran { // each answer must take its time
			return ran
		}
		ran = true
		o.setRunning(q, answer)
		asked.Seq, asked.Queued = answer.Seq, answer.Queued
		asked.Cancel = cancelled != answer.Seq && o.removed(ID{q.node, answer.Seq}) // Remove may not have reached it
		if asked.Cancel {
			cancelled = answer.Seq
		}
	}
}

func (o *Outbox) setRunning(q *queue, answer codec.OutboxRun) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case answer.Seq == 0:
		q.handling = running{}
		return
	case answer.Queued:
		q.handling = running{seq: answer.Seq}
	case q.handling.since.IsZero():
		q.handling = running{answer.Seq, time.Now().Add(-answer.Elapsed)}
	}
	q.problem = ""
}

// removed reports whether a message has left its queue.
func (o *Outbox) removed(id ID) (gone bool) {
	_ = o.view(func(tx kv.Tx) error { // after an error it counts as present
		gone = queued(tx, id).value == nil
		return nil
	})
	return gone
}

// whereRunning returns the node whose handler may be running for s, and the request that cancels it.
// The node is "" if there is none.
func (o *Outbox) whereRunning(tx kv.Tx, s stored) (node string, cancel codec.OutboxRun) {
	cancel = codec.OutboxRun{Seq: s.Seq, Cancel: true}
	if codec.IsGroup(s.Node) {
		return "", cancel // see cancelJob
	}
	var oldest uint64
	for first := range records(tx, s.Node, nil) {
		oldest = first.Seq
		break
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[s.Node]
	if q == nil {
		return "", cancel
	}
	// The handler of the oldest message may run before the receiver has said so.
	wasSent := s.Seq == oldest && (q.inFlight || time.Since(q.flightEnded) <= 3*delivery.FirstHold)
	if q.handling.seq != s.Seq && !wasSent {
		return "", cancel
	}
	cancel.ID = q.state.stream
	return s.Node, cancel
}

// cancelRun reports whether node has ended the context of a running handler.
func (o *Outbox) cancelRun(ctx context.Context, node string, cancel codec.OutboxRun) bool {
	answer, err := o.askRun(ctx, delivery.AskTime, node, cancel)
	return err == nil && answer.Seq == cancel.Seq
}

// isRunning reports whether a handler is known to run for a message.
func (o *Outbox) isRunning(id ID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := o.taskOfLocked(id); t != nil {
		return t.isRunningLocked()
	}
	q := o.queues[id.Node]
	return q != nil && q.handling.seq == id.Seq && !q.handling.since.IsZero()
}
