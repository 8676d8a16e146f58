package pubsub

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/monitor/meter"
)

// Stats holds a node's counters since Open, and its current state.
type Stats struct {
	Published  uint64 // messages that Publish accepted
	Incomplete uint64 // messages whose Receipt.Lacking was not empty
	Sent       uint64 // copies delivered to a node or a group
	Dropped    uint64 // copies dropped because the queue was full, or the receiver was down, went away or remained unknown
	Fetches    uint64 // requests for a member's subscriptions
	Notified   uint64 // notifications of this node's subscriptions sent to publishers and rendezvous nodes

	Received  uint64 // copies that arrived for a subscription
	Unmatched uint64 // copies that arrived after the last matching subscription was closed, or during shutdown
	Forbidden uint64 // copies that this node's policy rejected
	Handled   uint64 // handler calls that returned nil
	Failed    uint64 // handler calls that failed
	Missed    uint64 // the sum of Subscription.Missed

	Subscriptions int // open subscriptions on this node
	Patterns      int // distinct pairs of pattern and group among the open subscriptions
	Kept          int // topics with a retained message
	KeptBytes     int // total size of retained bodies
}

type counters struct {
	notified, received, unmatched, forbidden, handled, failed, missed atomic.Uint64
}

// Stats returns a snapshot of the statistics. It can be called after Close.
func (t *Topics) Stats() Stats {
	t.pub.mu.Lock()
	s := t.pub.stats
	s.Dropped += t.pub.droppedForDown
	s.Kept, s.KeptBytes = t.pub.kept.count, t.pub.kept.bytes
	t.pub.mu.Unlock()
	c := &t.count
	s.Notified, s.Received, s.Unmatched, s.Forbidden = c.notified.Load(), c.received.Load(), c.unmatched.Load(), c.forbidden.Load()
	s.Handled, s.Failed, s.Missed = c.handled.Load(), c.failed.Load(), c.missed.Load()
	t.sub.mu.Lock()
	defer t.sub.mu.Unlock()
	s.Patterns = len(t.sub.entries)
	for _, e := range t.sub.entries {
		s.Subscriptions += len(e.subs)
	}
	return s
}

// Usage returns the limits of t, with their current usage. For queue limits, it reports the fullest queue.
func (a topicsAPI) Usage() []meter.Limit {
	t := a.t
	_, patternBytes := t.interest.size()
	t.sub.mu.Lock()
	defer t.sub.mu.Unlock()
	t.pub.mu.Lock()
	defer t.pub.mu.Unlock()
	_, fullest := t.sub.fullestLocked()
	for _, p := range t.pub.peers {
		fullest = max(fullest, p.unsentBytes)
	}
	for _, q := range t.pub.groups {
		fullest = max(fullest, q.fullest())
	}
	return []meter.Limit{
		meter.Count("topic_patterns", len(t.sub.entries), MaxPatterns, ""),
		meter.Bytes("topic_pattern_bytes", patternBytes, t.interest.maxBytes(), ""),
		meter.Count("topic_kept", t.pub.kept.count, MaxKept, ""),
		meter.Bytes("topic_kept_bytes", t.pub.kept.bytes, MaxKeptBytes, ""),
		meter.Bytes("topic_queue_bytes", fullest, t.cfg.QueueBytes, ""),
	}
}
