package outbox

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

type answer struct {
	wirefmt.OutboxReply
	stream wirefmt.OutboxStream
	last   uint64 // sequence number of the batch's last item
	probe  bool
}

func (a *answer) isComplete() bool { return a.Verdict == wirefmt.OutboxTaken && a.Last >= a.last }

// attemptsNever is a bit in state.attempts that records that the handler returned ErrNever. It puts the count
// above any attempt limit.
const attemptsNever = 1 << 31

var errInvalidReply = errors.New("the receiver's response is invalid")

func (c *change) applyReply(q *queue, a *answer) error {
	st, reply := c.state(q.node), &a.OutboxReply
	switch {
	case a.stream != st.stream:
		return nil // an earlier reply has replaced the stream that these numbers belong to
	case !c.reconcile(q, st, reply):
		return nil
	case reply.Last < st.acked && len(reply.Outputs) > 0:
		return nil // the reply was truncated to fit, and an earlier one acknowledged more
	case reply.Last < st.acked:
		return c.fellBehind(q, st, reply)
	case reply.Verdict == wirefmt.OutboxGap:
		return fmt.Errorf("%w: it reports a gap after %d, but was sent the messages after %d", errInvalidReply, reply.Last, st.acked)
	}
	for _, out := range reply.Outputs {
		if err := c.admitResultOf(ID{q.node, out.Seq}); err != nil {
			return fmt.Errorf("the receiver finished the job, but the result cannot be recorded: %w", err)
		}
	}
	c.dequeueUpTo(q.node, st, reply)
	st.inbox = reply.Inbox
	st.offered = max(st.offered, st.next-1)
	hasFailed := c.noteUnfinished(ID{q.node, reply.Last + 1}, reply)
	if hasFailed && reply.Last+1 <= a.last {
		c.noteFailure(ID{q.node, reply.Last + 1}, reply.Text)
		if reply.Note == wirefmt.NoteNever {
			st.attempts |= attemptsNever
		}
	}
	c.then(func() {
		q.rewound, q.peerLostState = false, false
		if reply.Verdict == wirefmt.OutboxTaken {
			q.problem = ""
		}
	})
	return nil
}

// noteFailure counts a failed attempt of the first message for a node.
func (c *change) noteFailure(id ID, text string) {
	st := c.state(id.Node)
	if st.failed != id.Seq {
		st.failed, st.attempts = id.Seq, 0
		c.log(c.o.quiet.Warn, "the receiver's handler failed", slog.String("peer", id.Node), slog.Uint64("seq", queued(c.tx, id).jobID().Seq),
			slog.String("err", text))
	}
	st.attempts++
	st.text = text[:min(len(text), delivery.MaxFailText)]
	c.count(&c.o.stats.Failures, 1)
}

func (c *change) dequeueUpTo(node string, st *state, reply *wirefmt.OutboxReply) {
	var all []stored
	for s := range records(c.tx, node, store.SeqKey(st.acked+1)) {
		if s.Seq == 0 || s.Seq > reply.Last {
			break
		}
		all = append(all, s)
	}
	for _, s := range all {
		if slices.ContainsFunc(reply.Skipped, func(r wirefmt.OutboxRange) bool { return r.From <= s.Seq && s.Seq <= r.To }) {
			c.deadLetterSkipped(s, st, int64(reply.Most))
		} else {
			c.delivered(s, outputOf(reply, s.Seq))
		}
	}
	st.acked = reply.Last
	if st.failed <= st.acked {
		st.failed, st.attempts, st.text = 0, 0, ""
	}
}

func outputOf(reply *wirefmt.OutboxReply, seq uint64) *wirefmt.OutboxOutput {
	i, found := slices.BinarySearchFunc(reply.Outputs, seq, func(out wirefmt.OutboxOutput, seq uint64) int { return cmp.Compare(out.Seq, seq) })
	if !found {
		return nil
	}
	return &reply.Outputs[i]
}

// whySkippedEarlier is the dead-letter text for a skipped message if the file does not show why it was skipped.
const whySkippedEarlier = "an earlier run abandoned or removed it, probably before this outbox was restored from a backup"

func (c *change) deadLetterSkipped(s stored, st *state, peerLimit int64) {
	if c.o.wasLost(s.ID) {
		c.markPossiblyHandled(s.ID)
	}
	r, _ := s.decode()
	switch it := r.itemWithAttempt(0, 0, 0); {
	case tooLarge(&it, c.o.ownLimit.Load()):
		c.makeDeadLetter(s, Failed, fmt.Sprintf("its size of %d bytes exceeds this node's current limit", len(r.body)))
	case peerLimit > 0 && tooLarge(&it, peerLimit):
		c.makeDeadLetter(s, Failed, fmt.Sprintf("its size of %d bytes exceeds the limit of %s", len(r.body), s.Node))
	case s.Seq != st.failed && r.ttl > 0:
		c.makeDeadLetter(s, Expired, "its time to live expired before it could be handled")
	case s.Seq != st.failed:
		c.makeDeadLetter(s, Failed, whySkippedEarlier)
	case st.attempts&attemptsNever != 0:
		c.makeDeadLetter(s, Failed, "its handler rejected it permanently: "+st.text)
	case st.attempts == 1 && r.attempts == 1:
		c.makeDeadLetter(s, Failed, "its handler failed: "+st.text)
	case int64(st.attempts) >= r.attemptLimit(c.o.cfg.nodeAttempts):
		c.makeDeadLetter(s, Failed, fmt.Sprintf("its handler failed %d times: %s", st.attempts, st.text))
	case r.ttl == 0:
		c.makeDeadLetter(s, Failed, whySkippedEarlier+"; its handler had failed: "+st.text)
	default:
		c.makeDeadLetter(s, Expired, "its time to live expired; its handler had failed: "+st.text)
	}
}

// fellBehind handles a receiver whose watermark is below what it has already acknowledged. The next batch tells it to
// skip the difference.
func (c *change) fellBehind(q *queue, st *state, reply *wirefmt.OutboxReply) error {
	if q.rewound && q.rewindTo == reply.Last {
		if reply.Verdict != wirefmt.OutboxGap {
			return nil // the receiver committed before it reached the skip, which the next batch repeats
		}
		return fmt.Errorf("%w: it has seen up to %d, but was told to skip later messages", errInvalidReply, reply.Last)
	}
	// The same inbox ID means that the receiver has lost messages. Keep state.inbox until a batch is accepted, or after
	// a restart a new inbox would look like the same one.
	lost := st.inbox == reply.Inbox
	c.then(func() { q.rewound, q.peerLostState, q.rewindTo = true, lost, reply.Last })
	if missing := delivery.MessagesIn(st.acked-reply.Last, 1); lost {
		c.count(&c.o.stats.Missed, missing)
		c.log(c.o.quiet.Error, "the receiver lost messages that it had acknowledged: its file was replaced by an older copy, or it evicted its record of this node",
			slog.String("peer", q.node), slog.Uint64("messages", missing),
			slog.Uint64("from", reply.Last+1), slog.Uint64("to", st.acked))
	} else {
		c.log(c.o.quiet.Warn, "the receiver has a new inbox", slog.String("peer", q.node))
	}
	return nil
}
