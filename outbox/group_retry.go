package outbox

import (
	"cmp"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file schedules retries. recording.finishAttempt computes the backoff after a failure, and change.deliverable enforces the
// attempt limit.

// A retry holds a pool's state for a message between attempts. Such a message has no task, so any number of messages
// can wait without blocking others. Outbox.mu guards a retry, except while a task has its message.
type retry struct {
	message    dueMessage
	topicState *topicState // the topic's topicState for retries
	timer      *time.Timer // nil while the message is in a backlog or has a task
	deferred   bool        // the last attempt was rejected or postponed, which is not a failure
	notNow     await.Backoff
	avoid      []string // members on which the message has not succeeded

	// backoffEnd is when the backoff after the latest failed or lost attempt expires. It is zero if members have only
	// rejected the message. Such a message counts as waiting for a worker since it was queued.
	backoffEnd time.Time
}

// o.mu is held.
func (p *pool) retryOfLocked(m dueMessage, topic string) *retry {
	r := p.retries[m.seq]
	if r == nil {
		r = &retry{message: m, topicState: p.topicStateLocked(topicKey{topic, true}), notNow: notNowBackoff}
		r.topicState.retries++
		p.retries[m.seq] = r
	}
	return r
}

// o.mu is held.
func (p *pool) forgetRetryLocked(seq uint64) {
	delete(p.isolation.suspects, seq)
	if r := p.retries[seq]; r != nil {
		r.stop()
		delete(p.retries, seq)
		r.topicState.retries--
		p.refreshLocked(r.topicState)
	}
}

func (r *retry) stop() {
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
}

// postponeLocked schedules the next attempt for the message of the finished task t. o.mu is held.
func (p *pool) postponeLocked(t *task) {
	r := p.retryOfLocked(t.dueMessage, t.topicState.topic)
	r.message, r.avoid, r.deferred = t.dueMessage, t.avoid, t.next == afterDeferral
	p.isolation.track(t.dueMessage)
	delay := t.delay
	switch {
	case len(t.wake) > 0: // Retry was called during the attempt
		delay = 0
	case r.deferred && t.topicState == r.topicState:
		delay = r.notNow.Next()
		// Many consecutive deferrals indicate a problem with the whole topic. Pause the topic, and send only a few
		// messages to detect its recovery.
		r.topicState.rejections++
		r.topicState.deferredAt = time.Now()
		if r.topicState.rejections == 1 {
			r.topicState.rejectedSince = r.topicState.deferredAt
		}
		if r.topicState.rejections > maxProbes {
			p.pauseTopicLocked(r.topicState)
		}
	}
	if t.hasRun {
		p.backOffLocked(r, delay)
	} else {
		p.makeDueAfterLocked(r, delay)
	}
}

// backOffLocked schedules a message after a failed or lost attempt. o.mu is held.
func (p *pool) backOffLocked(r *retry, delay time.Duration) {
	r.backoffEnd = time.Now().Add(delay)
	p.makeDueAfterLocked(r, delay)
}

// makeDueAfterLocked returns a message to its backlog after delay. o.mu is held.
func (p *pool) makeDueAfterLocked(r *retry, delay time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(delay, func() {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		if r.timer == timer {
			p.makeDueLocked(r)
		}
	})
	r.timer = timer
}

// o.mu is held.
func (p *pool) makeDueLocked(r *retry) {
	if r.timer != nil {
		r.stop()
		if r.backoffEnd.After(time.Now()) { // Retry has shortened the backoff
			r.backoffEnd = time.Now()
		}
		p.pushLocked(r.topicState.backlogOf(r.message, r.avoid), r.message)
	}
}

// o.mu is held.
func (p *pool) pauseTopicLocked(ts *topicState) {
	if ts.backoffTimer != nil || p.ended {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(ts.backoff.Next(), func() {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		if ts.backoffTimer == timer {
			p.unpauseTopicLocked(ts)
		}
	})
	ts.backoffTimer = timer
	p.refreshLocked(ts)
}

// o.mu is held.
func (p *pool) unpauseTopicLocked(ts *topicState) {
	if ts.backoffTimer != nil {
		ts.backoffTimer.Stop()
		ts.backoffTimer = nil
		p.refreshLocked(ts)
	}
}

// progressedLocked resets the backoff of topic after a member has accepted one of its messages. o.mu is held.
func (p *pool) progressedLocked(topic string) {
	for _, isRetry := range []bool{false, true} {
		ts := p.topics[topicKey{topic, isRetry}]
		if ts == nil {
			continue
		}
		if ts.backoff.Delay() == ts.backoff.Max { // the topic has recovered from a long outage
			p.resumeLocked(ts)
		}
		ts.problem = ""
		ts.rejections, ts.deferredAt = 0, time.Time{}
		ts.backoff.Reset()
		p.unpauseTopicLocked(ts)
	}
}

// resumeLocked immediately retries the deferred messages of ts, oldest first. If ts is nil, it does so for all
// topics. o.mu is held.
func (p *pool) resumeLocked(ts *topicState) {
	for _, r := range p.retries {
		if r.deferred && (ts == nil || r.topicState == ts) {
			p.makeDueLocked(r)
		}
	}
	for _, other := range p.topics {
		if ts != nil && other != ts {
			continue
		}
		for _, b := range other.backlogs {
			slices.SortFunc(b.messages, func(x, y dueMessage) int { return cmp.Compare(x.seq, y.seq) })
		}
		p.unpauseTopicLocked(other)
	}
}

// o.mu is held.
func (p *pool) hasDeferredTopicLocked() bool {
	for _, ts := range p.topics {
		if ts.retries > 0 && time.Since(ts.deferredAt) < delivery.AttemptTimeout {
			return true
		}
	}
	return false
}

// wakeMessageLocked cancels the backoff of a group message. o.mu is held.
func (o *Outbox) wakeMessageLocked(id ID) {
	q := o.queues[id.Node]
	if q == nil || q.pool == nil {
		return
	}
	if t := q.pool.bound[id.Seq]; t != nil {
		await.Signal(t.wake)
	} else if r := q.pool.retries[id.Seq]; r != nil {
		q.pool.makeDueLocked(r)
		q.pool.unpauseTopicLocked(r.topicState)
	}
}

// o.mu is held.
func (o *Outbox) forgetMessageLocked(id ID) {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		q.pool.forgetRetryLocked(id.Seq)
	}
	o.wakeMessageLocked(id)
}
