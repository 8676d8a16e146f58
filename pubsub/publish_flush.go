package pubsub

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// Flush waits until every message published so far has left its queues, by being delivered to a node, handled
// by a group, or dropped. It does not wait for nodes that are marked as failed.
//
// If ctx is done or [Topics.Close] is called first, the error lists the remaining nodes and groups with the
// number of copies outstanding. That number includes copies in flight, which may still arrive.
func (t *Topics) Flush(ctx context.Context) error {
	x := &t.pub
	x.mu.Lock()
	defer x.mu.Unlock()
	last := x.number
	x.flushes[&last] = true
	defer delete(x.flushes, &last)
	for x.delaysFlushLocked(last) {
		if ctx.Err() != nil {
			return fmt.Errorf("pubsub: flush: %v are still queued%s: %w", x.queuedLocked(last), x.describeInFlightLocked(last), context.Cause(ctx))
		}
		x.awaitLocked(ctx, time.Minute)
		if x.closed && len(x.queuedAtClose) > 0 {
			// The queues are empty because Close has dropped them.
			return fmt.Errorf("pubsub: flush: %v were dropped: %w", x.queuedAtClose, ErrClosed)
		}
	}
	return nil
}

// extendFlushesLocked makes each blocked Flush whose wait includes the message numbered from also wait for all messages
// queued so far.
func (x *publisher) extendFlushesLocked(from uint64) {
	for last := range x.flushes {
		if *last >= from {
			*last = x.number
		}
	}
}

func (x *publisher) delaysFlushLocked(last uint64) bool {
	for _, p := range x.peers {
		if p.delaysFlush(last) {
			return true
		}
	}
	for _, q := range x.groups {
		if q.hasUnfinished(last) {
			return true
		}
	}
	return x.declared.delaysFlush(last)
}

// delaysFlush reports whether Flush must wait for messages that are buffered until the topic directory responds. Flush
// does not wait if no home is reachable.
func (d *declaredTopics) delaysFlush(last uint64) bool {
	return d.isUnconfirmed() && !d.isCutOff && d.held.holds(last)
}

func (p *peer) delaysFlush(last uint64) bool {
	return p.presence == alive && (p.holds(last) || p.maySubscribe() && p.held.holds(last))
}

func (x *publisher) queuedLocked(last uint64) tally {
	queued := make(tally)
	for _, p := range x.peers {
		if p.delaysFlush(last) {
			queued[p.name] += p.countMessages(last)
		}
	}
	for name, q := range x.groups {
		if q.hasUnfinished(last) {
			queued[name] = q.countMessages(last)
		}
	}
	if d := &x.declared; d.delaysFlush(last) {
		queued[lackingNames(d.lacking)[0]] += len(d.held.messages) - len(d.held.after(last))
	}
	return queued
}

func (p *peer) countMessages(last uint64) (n int) {
	for _, b := range p.batches {
		if b.number <= last {
			n += b.messages
		}
	}
	for _, m := range p.held.messages {
		if m.number <= last {
			n++
		}
	}
	return n
}

func (q *groupQueue) countMessages(last uint64) (n int) {
	for e := q.unfinished.Front(); e != nil; e = e.Next() {
		if j := e.Value.(*groupJob); j.number <= last && !j.notice {
			n++
		}
	}
	return n
}

func (x *publisher) describeInFlightLocked(last uint64) string {
	n := 0
	for _, p := range x.peers {
		for _, b := range p.batches[:p.sent] {
			if b.number <= last && p.presence == alive {
				n += b.messages
			}
		}
	}
	for _, q := range x.groups {
		for e := q.unfinished.Front(); e != nil; e = e.Next() {
			if j := e.Value.(*groupJob); j.number <= last && !j.notice && j.waiting == nil {
				n++
			}
		}
	}
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d were sent, and may be handled)", n)
}

// tally counts messages by node or group.
type tally map[string]int

func (t tally) String() string {
	sum := 0
	for _, n := range t {
		sum += n
	}
	return fmt.Sprintf("%d messages for %s", sum, abbreviateNames(slices.Collect(maps.Keys(t))))
}

func (x *publisher) flushToSelf(ctx context.Context) {
	x.mu.Lock()
	defer x.mu.Unlock()
	self, last := x.peers[x.self()], x.number
	for self != nil && self.holds(last) && !x.closed && ctx.Err() == nil {
		x.awaitLocked(ctx, time.Minute)
	}
}

// hasJobsForSelf reports whether group has unfinished messages that only this node can receive.
func (x *publisher) hasJobsForSelf(group string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	q := x.groups[group]
	if q == nil || x.closed {
		return false
	}
	for _, b := range q.backlogs {
		if slices.Equal(b.members, []string{x.node.Name()}) {
			return true
		}
	}
	return false
}

// beginShutdown starts counting dropped messages for Drain's error, because a publisher that is shutting down can no
// longer report them to the subscribers.
func (x *publisher) beginShutdown() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.givenUp = make(tally)
}

func (x *publisher) noteGivenUpLocked(target string, messages int) {
	if x.givenUp != nil && messages > 0 && !x.closed {
		x.givenUp[target] += messages
	}
}

// hasFailed reports whether p is marked as failed, as opposed to having shut down gracefully.
func (x *publisher) hasFailed(p *peer) bool {
	m, ok := x.node.Member(p.name)
	return ok && m.Instance == p.id && m.Status == cluster.Failed
}

func (x *publisher) lostInShutdown() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.givenUp) == 0 {
		return nil
	}
	return fmt.Errorf("pubsub: drain: %v were dropped because their subscribers are unreachable: %w", x.givenUp, ErrIncomplete)
}
