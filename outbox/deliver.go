package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// deliver sends what is in q, batch after batch: one is on its way at a time, so what
// arrives is in order. It ends when there is nothing left to do.
func (o *Outbox) deliver(q *queue) {
	silent, notNow := whileSilent, whileNotNow
	var stalled stall
	for o.goesOn(q) {
		before := o.stateOf(q)
		reply, probe, err := o.attempt(q)
		if errors.Is(err, unicast.ErrBusy) && o.followRun(q) {
			silent = whileSilent
			continue // the next batch gets the result
		}
		st, pause, why := o.stateOf(q), &silent, reply.Text
		if st.acked > before.acked {
			silent, notNow = whileSilent, whileNotNow
		}
		switch {
		case err != nil:
			why = err.Error()
		case reply.Verdict == codec.OutboxFailed && int64(st.attempts) < o.cfg.nodeAttempts:
			silent, pause = whileSilent, o.cfg.backoffAfter(st.attempts)
		case reply.Verdict == codec.OutboxNotNow, reply.Verdict == codec.OutboxDamaged:
			silent, pause = whileSilent, &notNow
			o.warnIfStalled(q, &stalled, why)
		case st.acked > before.acked || probe: // after a probe the back-off stays: the next batch may find no answer again
			continue
		default: // answered, and yet no further: a stream that begins anew, say
			why = ""
		}
		unheard := reply.Note == codec.NoteNoListener || errors.Is(err, unicast.ErrNoListener)
		if o.waitFor(q, pause.Next(), why, unheard) {
			silent, notNow = whileSilent, whileNotNow
		}
	}
}

func (o *Outbox) stateOf(q *queue) state {
	o.mu.Lock()
	defer o.mu.Unlock()
	return q.state
}

// attempt sends one batch and records the answer.
func (o *Outbox) attempt(q *queue) (reply codec.OutboxReply, probe bool, err error) {
	select {
	case o.slots <- struct{}{}:
		defer func() { <-o.slots }()
	case <-o.delivering.Done():
		return reply, false, o.delivering.Err()
	}
	if err := o.offer(q); err != nil {
		return reply, false, err
	}
	ctx, cancel := context.WithTimeout(o.delivering, attemptTimeout)
	defer cancel()
	b, err := o.nextBatch(ctx, q)
	if err != nil {
		return reply, false, err
	}
	if b.body == nil {
		return reply, false, o.do(o.ctx, func(c *change) error { c.verifyQueue(q.node); return nil })
	}
	o.count(&o.stats.Batches, 1)
	o.mu.Lock()
	q.sent = time.Now()
	o.mu.Unlock()
	answer, err := o.sender.RequestReserved(ctx, q.node, reservedTopic, b.body)
	if limit, ok := errors.AsType[*codec.LimitError](err); ok && limit.Size == len(b.body) {
		o.ownLimit.Store(int64(limit.Limit)) // for the next batch; a reply may have been too large, too
	}
	if err == nil {
		reply, err = codec.ParseOutboxReply(answer)
	}
	if err != nil {
		if !errors.Is(err, unicast.ErrBusy) {
			o.count(&o.stats.Unanswered, 1)
		}
		return reply, false, err
	}
	o.mu.Lock()
	q.peerLimit, q.limitOf = cmp.Or(int64(reply.Most), codec.MaxBody), b.at
	q.budget = b.nextBudget(q.budget, reply.Last)
	o.mu.Unlock()
	if reply.Verdict == codec.OutboxDamaged {
		o.quiet.Error("the receiver's mark of this outbox is damaged", slog.String("peer", q.node))
		reply.Text = "the receiver's mark of this outbox is damaged; Inbox.Forget there resets it"
		return reply, b.probe, nil
	}
	answered := reply // the commit may outlast this call
	return reply, b.probe, o.do(o.ctx, func(c *change) error { return c.applyReply(q, b.last, &answered) })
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

// never is a bit of state.attempts: the handler returned ErrNever. To a release that reads the file,
// the attempts are used up.
const never = 1 << 31

// errAnswer says that what a receiver answered cannot be.
var errAnswer = errors.New("the receiver's answer is invalid")

// applyReply records the results that reply gives for the items up to last.
func (c *change) applyReply(q *queue, last uint64, reply *codec.OutboxReply) error {
	o, st := c.o, c.state(q.node)
	switch {
	case c.diverged(q.node, st, reply):
		c.newStream(q, st)
		return nil
	case reply.Last < st.acked:
		return c.fellBehind(q, st, reply)
	case reply.Verdict == codec.OutboxGap:
		return fmt.Errorf("%w: a gap after %d, and it was sent what follows %d", errAnswer, reply.Last, st.acked)
	}
	c.dequeueUpTo(q.node, st, reply)
	st.inbox = reply.Inbox
	st.offered = max(st.offered, st.next-1)
	if reply.Verdict == codec.OutboxFailed && reply.Last+1 <= last {
		if st.failed != reply.Last+1 {
			st.failed, st.attempts = reply.Last+1, 0
			c.log(o.quiet.Warn, "the receiver's handler failed", slog.String("peer", q.node), slog.Uint64("seq", st.failed), slog.String("err", reply.Text))
		}
		st.attempts++
		if reply.Note == codec.NoteNever {
			st.attempts |= never
		}
		st.text = reply.Text[:min(len(reply.Text), maxFailText)]
		c.count(&o.stats.Failures, 1)
	}
	c.then(func() {
		q.rewound, q.peerLostState = false, false
		if reply.Verdict == codec.OutboxTaken {
			q.problem = ""
		}
	})
	return nil
}

// dequeueUpTo removes the messages that the receiver has handled or skipped.
func (c *change) dequeueUpTo(node string, st *state, reply *codec.OutboxReply) {
	var all []stored
	for s := range records(c.tx, node, seqKey(st.acked+1)) {
		if s.Seq == 0 || s.Seq > reply.Last {
			break
		}
		all = append(all, s)
	}
	for _, s := range all {
		if slices.ContainsFunc(reply.Skipped, func(r codec.OutboxRange) bool { return r.From <= s.Seq && s.Seq <= r.To }) {
			c.setAsideSkipped(s, st, int64(reply.Most))
		} else {
			c.dequeue(s)
			c.count(&c.o.stats.Delivered, 1)
		}
	}
	if st.acked = reply.Last; st.failed <= st.acked {
		st.failed, st.attempts, st.text = 0, 0, ""
	}
}

// setAsideSkipped finds out why a message was skipped, and makes it a dead letter.
func (c *change) setAsideSkipped(s stored, st *state, peerLimit int64) {
	r, _ := s.decode()
	switch it := r.item(0); {
	case tooLarge(&it, c.o.ownLimit.Load()):
		c.setAside(s, Failed, fmt.Sprintf("its %d bytes are more than this node sends now", len(r.body)))
	case peerLimit > 0 && tooLarge(&it, peerLimit):
		c.setAside(s, Failed, fmt.Sprintf("its %d bytes are more than %s takes", len(r.body), s.Node))
	case s.Seq != st.failed:
		c.setAside(s, Expired, "its time to live ended before it could be handled")
	case st.attempts&never != 0:
		c.setAside(s, Failed, "its handler rejected it for good: "+st.text)
	case int64(st.attempts) >= c.o.cfg.nodeAttempts:
		c.setAside(s, Failed, fmt.Sprintf("its handler failed %d times: %s", st.attempts, st.text))
	default:
		c.setAside(s, Expired, "its time to live ended; its handler had failed: "+st.text)
	}
}

// diverged reports whether the receiver has had another message under a number of this
// stream: then the file here is an older copy that has been written to since.
func (c *change) diverged(node string, st *state, reply *codec.OutboxReply) bool {
	if reply.Last > st.offered || reply.Verdict == codec.OutboxDiverged {
		return true
	}
	r, err := queued(c.tx, ID{node, reply.Last}).decode()
	return err == nil && reply.Check != 0 && reply.Check != codec.OutboxCheck(new(r.item(0)))
}

// newStream begins a stream anew, with what is in the queue.
func (c *change) newStream(q *queue, st *state) {
	st.stream = newStream()
	st.failed, st.attempts, st.text = 0, 0, ""
	st.inbox = [16]byte{} // which has acknowledged nothing of this stream
	c.then(func() { q.rewound, q.peerLostState, q.rewindTo = true, false, 0 })
	c.count(&c.o.stats.Diverged, 1)
	c.log(c.o.quiet.Error, "this outbox is an older copy of what the receiver knows; messages that were delivered since it was made are delivered again",
		slog.String("peer", q.node))
}

// fellBehind is for a receiver that knows less than it has acknowledged.
func (c *change) fellBehind(q *queue, st *state, reply *codec.OutboxReply) error {
	if q.rewound && q.rewindTo == reply.Last {
		if reply.Verdict != codec.OutboxGap {
			return nil // it had no time yet
		}
		return fmt.Errorf("%w: it knows of %d, and was told to skip what follows", errAnswer, reply.Last)
	}
	// state.inbox stays until a batch was taken: a process that ends before shall not take
	// a new inbox for one that has lost something.
	lost := st.inbox == reply.Inbox
	c.then(func() { q.rewound, q.peerLostState, q.rewindTo = true, lost, reply.Last })
	if missing := st.acked - reply.Last; lost {
		c.count(&c.o.stats.Missed, missing)
		c.log(c.o.quiet.Error, "the receiver has lost messages that it had acknowledged: its file was replaced by an older one, or it has forgotten this node",
			slog.String("peer", q.node), slog.Uint64("messages", missing))
	} else {
		c.log(c.o.quiet.Warn, "the receiver has a new inbox", slog.String("peer", q.node))
	}
	return nil
}
