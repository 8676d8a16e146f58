package outbox

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// retry is what a pool remembers of a message between its attempts. Such a message has no task, so any
// number of them holds up no other. Outbox.mu guards it, unless a task has the message.
type retry struct {
	lane   *lane       // of its topic's retries
	timer  *time.Timer // nil: it is in the lane's backlog, or has a task
	putOff bool        // its last attempt was rejected or put off, and has not failed
	notNow await.Backoff
	avoid  []string // members at which it has not succeeded
}

// retryOf returns the retry of a message, which it adds if need be. o.mu is held.
func (p *pool) retryOf(seq uint64, topic string) *retry {
	r := p.retries[seq]
	if r == nil {
		r = &retry{lane: p.lane(laneKey{topic, true}), notNow: whileNotNow}
		r.lane.retries++
		p.retries[seq] = r
	}
	return r
}

// forgetRetry is for a message that has left its queue. o.mu is held.
func (p *pool) forgetRetry(seq uint64) {
	if r := p.retries[seq]; r != nil {
		r.stop()
		delete(p.retries, seq)
		r.lane.retries--
		p.review(r.lane)
	}
}

func (r *retry) stop() {
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
}

// postpone arranges the next attempt for the message of t, which has ended. o.mu is held.
func (p *pool) postpone(t *task) {
	r := p.retryOf(t.seq, t.lane.topic)
	r.avoid, r.putOff = t.avoid, t.putOff
	pause := t.pause
	switch {
	case len(t.wake) > 0:
		pause = 0
	case t.putOff && t.lane == r.lane:
		pause = r.notNow.Next()
		// When many in a row are put off, the cause is the topic's. A few retries are then enough to see it end.
		r.lane.rejections++
		r.lane.putOffAt = time.Now()
		if r.lane.rejections > laneWidth {
			p.rest(r.lane)
		}
	}
	var timer *time.Timer
	timer = time.AfterFunc(pause, func() {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		if r.timer == timer {
			p.makeDue(t.seq, r)
		}
	})
	r.timer = timer
}

// makeDue ends the pause of a message. o.mu is held.
func (p *pool) makeDue(seq uint64, r *retry) {
	if r.timer != nil {
		r.stop()
		p.push(r.lane, seq)
	}
}

// rest keeps l from getting tasks for a while. o.mu is held.
func (p *pool) rest(l *lane) {
	if l.resting != nil {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(l.pause.Next(), func() {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		if l.resting == timer {
			p.endRest(l)
		}
	})
	l.resting = timer
}

// endRest lets l get tasks again. o.mu is held.
func (p *pool) endRest(l *lane) {
	if l.resting != nil {
		l.resting.Stop()
		l.resting = nil
		p.review(l)
	}
}

// progressed notes that a member has accepted a message of topic. o.mu is held.
func (p *pool) progressed(topic string) {
	for _, retries := range []bool{false, true} {
		l := p.lanes[laneKey{topic, retries}]
		if l == nil {
			continue
		}
		if l.pause.Pause() == l.pause.Max { // an outage has ended
			p.resume(l)
		}
		l.problem, l.rejections, l.putOffAt, l.pause = "", 0, time.Time{}, whileNotNow
		p.endRest(l)
	}
}

// resume retries the messages that were put off at once, oldest first. A nil l stands for all lanes.
// o.mu is held.
func (p *pool) resume(l *lane) {
	for seq, r := range p.retries {
		if r.putOff && (l == nil || r.lane == l) {
			p.makeDue(seq, r)
		}
	}
	for _, other := range p.lanes {
		if l == nil || other == l {
			slices.Sort(other.backlog)
			p.endRest(other)
		}
	}
}

// isPutOff reports whether no member takes the messages of some topic. o.mu is held.
func (p *pool) isPutOff() bool {
	for _, l := range p.lanes {
		if l.retries > 0 && time.Since(l.putOffAt) < attemptTimeout {
			return true
		}
	}
	return false
}

// stopTimers is for a pool that has ended.
func (p *pool) stopTimers() {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	for _, r := range p.retries {
		r.stop()
	}
	for _, l := range p.lanes {
		p.endRest(l)
	}
}

// wakeMessage ends the back-off of a message for a group. o.mu is held.
func (o *Outbox) wakeMessage(id ID) {
	q := o.queues[id.Node]
	if q == nil || q.pool == nil {
		return
	}
	if t := q.pool.bound[id.Seq]; t != nil {
		signal(t.wake)
	} else if r := q.pool.retries[id.Seq]; r != nil {
		q.pool.makeDue(id.Seq, r)
		q.pool.endRest(r.lane)
	}
}

// forgetMessage is for a message that has left the queue of its group. o.mu is held.
func (o *Outbox) forgetMessage(id ID) {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		q.pool.forgetRetry(id.Seq)
	}
	o.wakeMessage(id)
}
