package outbox

import (
	"context"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// running is the message of a queue that its receiver handles now.
type running struct {
	seq   uint64    // 0: none, as far as the sender knows
	since time.Time // zero: the handler waits for a slot
}

func (o *Outbox) askRun(ctx context.Context, limit time.Duration, node string, asked codec.OutboxRun) (codec.OutboxRun, error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeFor(node, limit))
	defer cancel()
	answer, err := o.sender.RequestReserved(ctx, node, protocol.TopicOutboxRun, asked.Append(nil))
	if err != nil {
		return codec.OutboxRun{}, err
	}
	return codec.ParseOutboxRun(answer)
}

// followRun waits while the receiver's handler runs for a message of q, and reports whether one did.
// It holds no batch meanwhile.
func (o *Outbox) followRun(q *queue) (ran bool) {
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
	_ = o.store.View(func(tx *bbolt.Tx) error { // after an error it counts as present
		gone = queued(tx, id).value == nil
		return nil
	})
	return gone
}

// whereRunning returns the node whose handler may be running for s, and the request that cancels it.
// The node is "" if there is none.
func (o *Outbox) whereRunning(tx *bbolt.Tx, s stored) (node string, cancel codec.OutboxRun) {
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
	wasSent := s.Seq == oldest && (q.flying || time.Since(q.landed) <= 3*delivery.FirstHold)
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
