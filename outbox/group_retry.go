package outbox

import (
	"cmp"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file schedules retries. task.record computes the backoff after a failure, and change.deliverable enforces the
// attempt limit.

// retry is what a pool remembers of a message between its attempts. Such a message has no task, so any
// number of them holds up no other. Outbox.mu guards it, unless a task has the message.
type retry struct {
	message    dueMessage
	topicState *topicState // of its topic's retries
	timer      *time.Timer // nil: it is in a backlog, or has a task
	deferred   bool        // its last attempt was rejected or put off, and has not failed
	notNow     await.Backoff
	avoid      []string // members at which it has not succeeded

	// backoffEnd is when the backoff after its latest failed or lost attempt expires or has expired. It is zero if
	// members have only rejected the message, which has then been waiting for a worker all along.
	backoffEnd time.Time
}

// retryOfLocked returns the retry of a message, which it adds if need be. o.mu is held.
func (p *pool) retryOfLocked(m dueMessage, topic string) *retry {
	r := p.retries[m.seq]
	if r == nil {
		r = &retry{message: m, topicState: p.topicStateLocked(topicKey{topic, true}), notNow: notNowBackoff}
		r.topicState.retries++
		p.retries[m.seq] = r
	}
	return r
}

// forgetRetryLocked is for a message that has left its queue. o.mu is held.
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

// postponeLocked arranges the next attempt for the message of t, which has ended. o.mu is held.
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
		// When many in a row are put off, the cause is the topic's. A few retries are then enough to see it end.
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

// backOffLocked is makeDueAfterLocked for a message whose attempt has failed or was lost. o.mu is held.
func (p *pool) backOffLocked(r *retry, delay time.Duration) {
	r.backoffEnd = time.Now().Add(delay)
	p.makeDueAfterLocked(r, delay)
}

// makeDueAfterLocked starts the pause of a message. o.mu is held.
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

// makeDueLocked ends the pause of a message. o.mu is held.
func (p *pool) makeDueLocked(r *retry) {
	if r.timer != nil {
		r.stop()
		if r.backoffEnd.After(time.Now()) { // Retry has cut the backoff short
			r.backoffEnd = time.Now()
		}
		p.pushLocked(r.topicState.backlogOf(r.message, r.avoid), r.message)
	}
}

// pauseTopicLocked keeps the messages of ts from being sent for a while. o.mu is held.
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

// unpauseTopicLocked lets the messages of ts be sent again. o.mu is held.
func (p *pool) unpauseTopicLocked(ts *topicState) {
	if ts.backoffTimer != nil {
		ts.backoffTimer.Stop()
		ts.backoffTimer = nil
		p.refreshLocked(ts)
	}
}

// progressedLocked notes that a member has accepted a message of topic. o.mu is held.
func (p *pool) progressedLocked(topic string) {
	for _, isRetry := range []bool{false, true} {
		ts := p.topics[topicKey{topic, isRetry}]
		if ts == nil {
			continue
		}
		if ts.backoff.Delay() == ts.backoff.Max { // an outage has ended
			p.resumeLocked(ts)
		}
		ts.problem = ""
		ts.rejections, ts.deferredAt = 0, time.Time{}
		ts.backoff.Reset()
		p.unpauseTopicLocked(ts)
	}
}

// resumeLocked retries the messages that were put off at once, oldest first. A nil ts stands for all topicStates.
// o.mu is held.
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

// hasDeferredTopicLocked reports whether no member takes the messages of some topic. o.mu is held.
func (p *pool) hasDeferredTopicLocked() bool {
	for _, ts := range p.topics {
		if ts.retries > 0 && time.Since(ts.deferredAt) < delivery.AttemptTimeout {
			return true
		}
	}
	return false
}

// wakeMessageLocked ends the back-off of a message for a group. o.mu is held.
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

// forgetMessageLocked is for a message that has left the queue of its group. o.mu is held.
func (o *Outbox) forgetMessageLocked(id ID) {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		q.pool.forgetRetryLocked(id.Seq)
	}
	o.wakeMessageLocked(id)
}
