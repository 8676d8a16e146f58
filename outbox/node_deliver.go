package outbox

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/unicast"
)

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
			continue // the next batch collects the result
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
		case reply.Verdict == wirefmt.OutboxFailed && int64(st.attempts) < o.peek(ID{q.node, st.failed}).attemptLimit(o.cfg.nodeAttempts):
			noReply.Reset()
			backoff = o.cfg.backoffAfter(st.attempts)
		case reply.Verdict == wirefmt.OutboxNotNow && reply.Pause > 0:
			noReply.Reset()
			o.pauseHead(q, reply.Last+1, clampDelay(reply.Pause), why)
			continue
		case reply.Verdict == wirefmt.OutboxNotNow:
			noReply.Reset()
			backoff = &notNow
			o.warnIfStalled(q, &stalled, why)
		case advanced || reply.probe || collected:
			continue // send again now, but keep the backoff, because the next batch may go unanswered
		default: // a reply without progress, for example when a stream restarts
			why = ""
		}
		noListener := reply.Note == wirefmt.NoteNoListener || errors.Is(err, unicast.ErrNoListener)
		if o.waitFor(q, backoff.Next(), why, noListener) {
			noReply.Reset()
			notNow.Reset()
		}
	}
}

// peek returns the record at seqID without its body, or an empty record if it is missing or unreadable.
func (o *Outbox) peek(seqID ID) *record {
	var r record
	_ = o.view(func(tx kv.Tx) (err error) { // the next batch will report the error
		r, err = queued(tx, seqID).decode()
		return err
	})
	r.body = nil
	return &r
}

// A headPause is a delay that a handler has requested with NotNowFor for the message at the head of a queue.
type headPause struct {
	seq   uint64 // 0 if there is no delay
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

// offer records that the receiver may have seen all queued messages. Call it before sending them, because a message
// above state.offered is assumed to be unhandled and can expire immediately.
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

type running struct {
	seq   uint64    // 0 if no handler is known to be running
	since time.Time // zero while the handler waits for a slot
}

func (o *Outbox) askRun(ctx context.Context, limit time.Duration, node string, asked wirefmt.OutboxRun) (wirefmt.OutboxRun, error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeFor(node, limit))
	defer cancel()
	answer, err := o.mail.RequestReserved(ctx, node, protocol.TopicOutboxRun, asked.Append(o.requestHeader("")))
	if err != nil {
		return wirefmt.OutboxRun{}, err
	}
	return wirefmt.ParseOutboxRun(answer)
}

// awaitHandler long-polls the receiver while its handler runs for a message of q, and reports whether one was
// running. No batch is kept in memory during the wait.
func (o *Outbox) awaitHandler(q *queue) (ran bool) {
	defer o.setRunning(q, wirefmt.OutboxRun{})
	asked := wirefmt.OutboxRun{ID: o.stateOf(q).stream}
	var cancelled uint64
	for {
		answer, err := o.askRun(o.delivering, delivery.AttemptTimeout, q.node, asked)
		if err != nil || answer.Seq == 0 {
			return ran
		}
		// Another message has started. Return, so that fast replies cannot cause a busy loop.
		if !asked.Cancel && answer.Seq != asked.Seq && ran {
			return ran
		}
		ran = true
		o.setRunning(q, answer)
		asked.Seq, asked.Queued = answer.Seq, answer.Queued
		asked.Cancel = cancelled != answer.Seq && o.removed(ID{q.node, answer.Seq}) // the cancellation from Remove may not have arrived
		if asked.Cancel {
			cancelled = answer.Seq
		}
	}
}

func (o *Outbox) setRunning(q *queue, answer wirefmt.OutboxRun) {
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

func (o *Outbox) removed(id ID) (gone bool) {
	_ = o.view(func(tx kv.Tx) error { // on error, treat the message as present
		gone = queued(tx, id).value == nil
		return nil
	})
	return gone
}

// whereRunning returns the node on which a handler may be running for s, and the request that cancels that handler.
// node is "" if there is none.
func (o *Outbox) whereRunning(tx kv.Tx, s stored) (node string, cancel wirefmt.OutboxRun) {
	cancel = wirefmt.OutboxRun{Seq: s.Seq, Cancel: true}
	if protocol.IsGroup(s.Node) {
		return "", cancel // cancelJob handles group messages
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
	// The handler of the oldest message may be running before the receiver has reported it.
	wasSent := s.Seq == oldest && (q.inFlight || time.Since(q.flightEnded) <= 3*delivery.FirstHold)
	if q.handling.seq != s.Seq && !wasSent {
		return "", cancel
	}
	cancel.ID = q.state.stream
	return s.Node, cancel
}

func (o *Outbox) cancelRun(ctx context.Context, node string, cancel wirefmt.OutboxRun) bool {
	answer, err := o.askRun(ctx, delivery.AskTime, node, cancel)
	return err == nil && answer.Seq == cancel.Seq
}

func (o *Outbox) isRunning(id ID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := o.taskOfLocked(id); t != nil {
		return t.isRunningLocked()
	}
	q := o.queues[id.Node]
	return q != nil && q.handling.seq == id.Seq && !q.handling.since.IsZero()
}
