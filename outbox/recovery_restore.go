package outbox

import (
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// An Outbox cannot distinguish a restored file, or a snapshot that was rolled back, from the file that it last
// closed. It therefore treats every existing file as a possible backup, and follows two rules:
//
//  1. It never reuses a number. The first message for each receiver jumps past all numbers that a lost run may
//     have issued. Both ID and Message.ID contain the number, so both stay unique with receivers of any release,
//     which see the jump as an ordinary skip.
//  2. It sends no new messages to a receiver until that receiver has reported its watermark. A watermark above
//     state.offered proves a restore, and the queue then switches to a new stream.

// jump skips the sequence numbers that may have been issued after a backup (rule 1 above). It is called before a
// message is added to queue.
func (c *change) jump(queue kv.Bucket, st *state) {
	if !st.mustJump {
		return
	}
	first := numberAfterJump(c.o.name, st.next, time.Now())
	switch {
	case st.tracedFrom >= st.next:
		st.tracedFrom = first
	case queue.Sequence() == 0: // the skipped numbers must not count as delivered; see traceSeq
		queue.SetSequence(st.next)
	}
	st.next, st.mustJump = first, false
}

// diverged reports whether the file is an older copy, because the receiver has seen a message of this stream that the
// file lacks.
func (c *change) diverged(node string, st *state, reply *wirefmt.OutboxReply) bool {
	if reply.Last > st.offered || reply.Verdict == wirefmt.OutboxDiverged {
		return true
	}
	r, err := queued(c.tx, ID{node, reply.Last}).decode()
	return err == nil && reply.Check != 0 && reply.Check != wirefmt.OutboxCheck(new(r.item(0)))
}

// reconcile checks the watermark in a reply (rule 2 above). It returns false if the queue had to switch to a new
// stream.
func (c *change) reconcile(q *queue, st *state, reply *wirefmt.OutboxReply) bool {
	st.awaitsWatermark = false
	switch peer := slog.String("peer", q.node); {
	case reply.Verdict == wirefmt.OutboxDamaged:
		c.log(c.o.quiet.Error, "the receiver's record of this outbox is damaged; unacknowledged messages will be redelivered", peer)
	case c.diverged(q.node, st, reply):
		c.count(&c.o.stats.Diverged, 1)
		c.log(c.o.quiet.Error, "this outbox was restored from an older copy; messages delivered since that copy was made will be redelivered", peer)
	default:
		return true
	}
	st.stream = newStream()
	st.failed, st.attempts, st.text = 0, 0, ""
	st.inbox = [16]byte{} // no inbox has acknowledged anything of the new stream
	c.then(func() { q.rewound, q.peerLostState, q.rewindTo = true, false, 0 })
	return false
}
