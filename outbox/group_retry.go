package outbox

import (
	"cmp"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// retry is what a pool remembers of a message between its attempts. Such a message has no task, so any
// number of them holds up no other. Outbox.mu guards it, unless a task has the message.
type retry struct {
	message dueMessage
	pace    *pace       // of its topic's retries
	timer   *time.Timer // nil: it is in a backlog, or has a task
	putOff  bool        // its last attempt was rejected or put off, and has not failed
	notNow  await.Backoff
	avoid   []string // members at which it has not succeeded
}

// retryOfLocked returns the retry of a message, which it adds if need be. o.mu is held.
func (p *pool) retryOfLocked(m dueMessage, topic string) *retry {
	r := p.retries[m.seq]
	if r == nil {
		r = &retry{message: m, pace: p.paceOfLocked(paceKey{topic, true}), notNow: whileNotNow}
		r.pace.retries++
		p.retries[m.seq] = r
	}
	return r
}

// forgetRetryLocked is for a message that has left its queue. o.mu is held.
func (p *pool) forgetRetryLocked(seq uint64) {
	if r := p.retries[seq]; r != nil {
		r.stop()
		delete(p.retries, seq)
		r.pace.retries--
		p.reviewLocked(r.pace)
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
	r := p.retryOfLocked(t.dueMessage, t.pace.topic)
	r.message, r.avoid, r.putOff = t.dueMessage, t.avoid, t.next == afterPutOff
	pause := t.pause
	switch {
	case len(t.wake) > 0: // Retry was called during the attempt
		pause = 0
	case r.putOff && t.pace == r.pace:
		pause = r.notNow.Next()
		// When many in a row are put off, the cause is the topic's. A few retries are then enough to see it end.
		r.pace.rejections++
		r.pace.putOffAt = time.Now()
		if r.pace.rejections > probes {
			p.restLocked(r.pace)
		}
	}
	var timer *time.Timer
	timer = time.AfterFunc(pause, func() {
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
		p.pushLocked(r.pace.backlogOf(r.message, r.avoid), r.message)
	}
}

// restLocked keeps the messages of pc from being sent for a while. o.mu is held.
func (p *pool) restLocked(pc *pace) {
	if pc.resting != nil || p.ended {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(pc.pause.Next(), func() {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		if pc.resting == timer {
			p.endRestLocked(pc)
		}
	})
	pc.resting = timer
	p.reviewLocked(pc)
}

// endRestLocked lets the messages of pc be sent again. o.mu is held.
func (p *pool) endRestLocked(pc *pace) {
	if pc.resting != nil {
		pc.resting.Stop()
		pc.resting = nil
		p.reviewLocked(pc)
	}
}

// progressedLocked notes that a member has accepted a message of topic. o.mu is held.
func (p *pool) progressedLocked(topic string) {
	for _, isRetry := range []bool{false, true} {
		pc := p.paces[paceKey{topic, isRetry}]
		if pc == nil {
			continue
		}
		if pc.pause.Pause() == pc.pause.Max { // an outage has ended
			p.resumeLocked(pc)
		}
		pc.problem = ""
		pc.rejections, pc.putOffAt = 0, time.Time{}
		pc.pause.Reset()
		p.endRestLocked(pc)
	}
}

// resumeLocked retries the messages that were put off at once, oldest first. A nil pc stands for all paces.
// o.mu is held.
func (p *pool) resumeLocked(pc *pace) {
	for _, r := range p.retries {
		if r.putOff && (pc == nil || r.pace == pc) {
			p.makeDueLocked(r)
		}
	}
	for _, other := range p.paces {
		if pc != nil && other != pc {
			continue
		}
		for _, b := range other.backlogs {
			slices.SortFunc(b.messages, func(x, y dueMessage) int { return cmp.Compare(x.seq, y.seq) })
		}
		p.endRestLocked(other)
	}
}

// isPutOffLocked reports whether no member takes the messages of some topic. o.mu is held.
func (p *pool) isPutOffLocked() bool {
	for _, pc := range p.paces {
		if pc.retries > 0 && time.Since(pc.putOffAt) < attemptTimeout {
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
		q.pool.endRestLocked(r.pace)
	}
}

// forgetMessageLocked is for a message that has left the queue of its group. o.mu is held.
func (o *Outbox) forgetMessageLocked(id ID) {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		q.pool.forgetRetryLocked(id.Seq)
	}
	o.wakeMessageLocked(id)
}
