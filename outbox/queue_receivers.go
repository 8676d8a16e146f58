package outbox

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// Receiver describes the queue for one node or group.
type Receiver struct {
	Node     string    // the receiver's name
	Messages uint64    // queued messages
	Bytes    uint64    // their size, as counted toward Config.MaxBytes
	Present  bool      // whether the node is alive and runs a Messenger, or the group has a member
	Problem  string    // why the last attempt failed, if it did; for a group, that no member handles a topic
	RetryAt  time.Time // time of the next attempt; zero unless delivery is backing off
	Running  int       // messages being handled (see Entry.Running); a previously postponed message counts after two seconds
	Unheard  bool      // whether Problem is that the topic has no listener
	Paused   bool      // whether the first message's handler postponed it until RetryAt; see [NotNowFor]
	Oldest   time.Time // when the first message started waiting, excluding any delay; zero if it cannot be read
}

// Receivers returns the receivers that have queued messages, sorted by name.
func (o *Outbox) Receivers() []Receiver {
	o.hurry()
	all := o.queueStates()
	for i, r := range all {
		if protocol.IsGroup(r.Node) {
			all[i].Present = len(o.members(r.Node)) > 0
		}
	}
	_ = o.view(func(tx kv.Tx) error { // delivery reports the error
		for i := range all {
			all[i].Oldest = oldestOf(tx, all[i].Node)
		}
		return nil
	})
	slices.SortFunc(all, func(a, b Receiver) int { return cmp.Compare(a.Node, b.Node) })
	return all
}

func oldestOf(tx kv.Tx, node string) time.Time {
	for s := range records(tx, node, nil) {
		if r, err := s.decode(); err == nil {
			return r.queuedAt()
		}
	}
	return time.Time{}
}

func (o *Outbox) queueStates() []Receiver {
	o.mu.Lock()
	defer o.mu.Unlock()
	var all []Receiver
	for _, q := range o.queues {
		if q.state.count == 0 {
			continue
		}
		_, present := o.online[q.node]
		problem := cmp.Or(q.problem, q.state.text)
		if q.pool != nil && q.pool.hasDeferredTopicLocked() {
			problem = "no member accepts the messages of a topic"
		}
		all = append(all, Receiver{Node: q.node, Messages: q.state.count, Bytes: q.state.bytes, Present: present,
			Problem: problem, RetryAt: q.retryAt, Running: q.countRunningLocked(), Unheard: q.noListener && q.problem != "", Paused: q.paused.seq != 0})
	}
	return all
}

// o.mu is held.
func (q *queue) countRunningLocked() (n int) {
	if !q.handling.since.IsZero() {
		return 1
	}
	if q.pool != nil {
		for _, t := range q.pool.bound {
			if t.isRunningLocked() && !t.mayBeDeferredAgainLocked() {
				n++
			}
		}
	}
	return n
}

// Count holds the number of messages in each state for one node or group.
type Count struct {
	Node    string // the receiver's name
	Waiting uint64 // queued messages
	Running uint64 // included in Waiting; see Receiver.Running
	Delayed uint64 // messages scheduled for later
	Dead    uint64 // dead letters
}

// Counts returns the message counts of every receiver that has messages, sorted by name. It does not read
// messages, so it is fast even for long queues.
//
// Errors: ErrClosed, *StoreError.
func (o *Outbox) Counts() ([]Count, error) {
	o.hurry()
	if err := o.view(func(kv.Tx) error { return nil }); err != nil {
		return nil, fmt.Errorf("outbox: counts: %w", err)
	}
	o.mu.Lock()
	counts := o.countsLocked()
	o.mu.Unlock()
	maps.DeleteFunc(counts, func(node string, n Count) bool { return n == Count{Node: node} })
	return slices.SortedFunc(maps.Values(counts), func(a, b Count) int { return cmp.Compare(a.Node, b.Node) }), nil
}

// countsLocked returns the counts of all known receivers, including those without messages. o.mu is held.
func (o *Outbox) countsLocked() map[string]Count {
	counts := make(map[string]Count, len(o.queues))
	for node, q := range o.queues {
		// The handler of a removed message may still be running.
		counts[node] = Count{Node: node, Waiting: q.state.count, Running: min(uint64(q.countRunningLocked()), q.state.count)}
	}
	for node, unqueued := range o.unqueued {
		n := counts[node]
		n.Node, n.Delayed, n.Dead = node, uint64(unqueued.delayed), uint64(unqueued.dead)
		counts[node] = n
	}
	return counts
}

// Flush blocks until all queues are empty. It does not wait for dead letters or delayed jobs.
//
// It returns ErrClosed after Close or StopDelivery, or the context's error if ctx is done first.
func (o *Outbox) Flush(ctx context.Context) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flushes++
	defer func() { o.flushes-- }()
	o.hurryLocked()
	if o.changed.Await(&o.mu, ctx.Done(), o.delivering.Done(), func() bool { return o.pending == 0 }) {
		return nil
	}
	cause := ErrClosed
	if ctx.Err() != nil {
		cause = await.Cause(ctx)
	}
	return fmt.Errorf("outbox: flush: %d messages still waiting: %w", o.pending, cause)
}
