package outbox

import (
	"slices"
	"time"

	counts "github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// Backlog returns the job counts of every group that the Outbox has stored jobs for, in any order. Its cost grows only
// with the number of jobs that are running or being retried. After an error, the counts are the last known ones, and the ages are missing.
func (a outboxAPI) Backlog() ([]counts.Group, error) {
	groups := a.o.groupCounts()
	err := a.o.view(func(tx kv.Tx) error {
		for i, g := range groups {
			if g.Waiting == 0 {
				continue
			}
			if since := a.o.waitingSince(tx, g.Name); !since.IsZero() {
				groups[i].OldestSeconds = max(time.Since(since), 0).Round(time.Millisecond).Seconds()
			}
		}
		return nil
	})
	return groups, err
}

// GroupCounts is like Backlog, but omits the ages, and therefore does not read the disk.
func (a outboxAPI) GroupCounts() []counts.Group { return a.o.groupCounts() }

func (o *Outbox) groupCounts() (groups []counts.Group) {
	o.hurry()
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, n := range o.countsLocked() {
		if !protocol.IsGroup(name) || valid.Group(name) != nil { // a damaged key can contain any name
			continue
		}
		g := counts.Group{Name: name, Waiting: n.Waiting - n.Running, Delayed: n.Delayed, Running: n.Running, Dead: n.Dead}
		q := o.queues[name]
		if q != nil && q.running {
			g.LastUsed = time.Now()
		} else if q != nil {
			g.LastUsed = q.ended
		}
		if q != nil && q.pool != nil {
			g.Isolated = uint64(len(q.pool.isolation.suspects))
			g.IsolatedAt = slices.Clone(q.pool.isolation.members)
			g.Rejected = q.pool.hasRejectedTopicLocked()
		}
		groups = append(groups, g)
	}
	return groups
}

// rejectionTime is how long the members must keep rejecting a topic before that is reported.
const rejectionTime = 5 * time.Second

// hasRejectedTopicLocked reports whether there is a topic for which the members have recently accepted no job. Unlike
// hasDeferredTopicLocked, it ignores a single deferred job while others are running. o.mu is held.
func (p *pool) hasRejectedTopicLocked() bool {
	rejected := make(map[string]bool)
	for _, ts := range p.topics {
		if ts.retries > 0 && time.Since(ts.deferredAt) < delivery.AttemptTimeout && time.Since(ts.rejectedSince) >= rejectionTime {
			rejected[ts.topic] = true
		}
	}
	for _, t := range p.bound {
		if len(rejected) > 0 && t.isRunningLocked() && time.Since(t.since) >= deferTime {
			delete(rejected, t.topicState.topic)
		}
	}
	return len(rejected) > 0
}

// waitingSince returns the earliest time since which a job in a group's queue has been ready for a worker, or the zero
// time if none is ready. A job that has failed is ready again when its backoff expires.
func (o *Outbox) waitingSince(tx kv.Tx, group string) (since time.Time) {
	now := time.Now()
	for s := range records(tx, group, nil) {
		isRunning, backoffEnd := o.progressOf(s.ID)
		if isRunning || backoffEnd.After(now) {
			continue
		}
		if !backoffEnd.IsZero() {
			since = earlier(since, backoffEnd)
			continue
		}
		if r, err := s.decode(); err == nil {
			return earlier(since, r.queuedAt()) // the remaining jobs were queued later
		}
	}
	return since
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func (o *Outbox) progressOf(seqID ID) (isRunning bool, backoffEnd time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[seqID.Node]
	if q == nil || q.pool == nil {
		return false, time.Time{}
	}
	if r := q.pool.retries[seqID.Seq]; r != nil {
		backoffEnd = r.backoffEnd
	}
	t := q.pool.bound[seqID.Seq]
	return t != nil && t.isRunningLocked() && !t.mayBeDeferredAgainLocked(), backoffEnd
}
