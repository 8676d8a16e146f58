package unicast

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

const (
	linesPerJob = 3  // members at which a sender first stands in line for a rejected job
	widenTrips  = 20 // round trips after which that number doubles

	probeTime = 3 * peer.DialTimeout // enough for a dial and a relay
	lineTime  = time.Hour            // after which a sender asks anew for its place in a line
)

// watch reschedules at the alarm and when the members change, until no job waits.
func (q *jobQueue) watch() {
	closed := q.g.m.ctx
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.waiting.Len() > 0 && closed.Err() == nil {
		alarm, news := q.alarm.C, q.news
		q.mu.Unlock()
		select {
		case <-alarm:
		case <-news:
		case <-closed.Done():
		}
		q.mu.Lock()
		now := time.Now()
		q.alarmAt = time.Time{}
		q.refresh(now)
		q.schedule(now)
	}
	q.alarm.Stop()
	q.alarm, q.alarmAt = nil, time.Time{}
}

// setAlarm has watch run no later than at, unless that is past. q.mu is held.
func (q *jobQueue) setAlarm(at, now time.Time) {
	if q.alarm != nil && !at.Before(now) && (q.alarmAt.IsZero() || at.Before(q.alarmAt)) {
		q.alarmAt = at
		q.alarm.Reset(at.Sub(now))
	}
}

// schedule joins the lines that the waiting jobs need and leaves the others. q.mu is held.
func (q *jobQueue) schedule(now time.Time) {
	if q.empty != nil {
		q.expire(now)
	}
	q.reviewAvoided(now)
	var candidates []*member
	standing := 0
	for _, w := range q.members {
		switch {
		case q.demand(w, now) == 0:
		case w.ticket != 0:
			standing++
		case q.usable(w, now):
			candidates = append(candidates, w)
		}
	}
	if len(candidates) > 0 {
		slices.SortFunc(candidates, q.compare)
		missing := q.width(boundRTT(candidates[0].rtt), now) - standing
		for _, w := range candidates {
			if (missing > 0 || w.pinned > 0) && q.demand(w, now) > 0 && q.joinLine(w, now) {
				missing--
			}
		}
	}
	for _, w := range q.members {
		if q.demand(w, now) == 0 {
			q.leaveLine(w)
		}
		if w.rest > 0 && w.restUntil.After(now) {
			q.setAlarm(w.restUntil, now)
		}
		if w.pause > 0 && w.pauseUntil.After(now) {
			q.setAlarm(w.pauseUntil, now)
		}
	}
	if q.waiting.Len() == 0 {
		q.setAlarm(now, now)
	}
}

// expire fails the jobs that have waited long enough for an empty group to get a member again.
func (q *jobQueue) expire(now time.Time) {
	for j := range q.each {
		if until := q.emptied.Add(j.grace); until.After(now) {
			q.setAlarm(until, now)
		} else {
			q.fail(j, notDelivered("", q.empty))
		}
	}
}

// width returns at how many members to stand in line, and sets the alarm for when that grows.
func (q *jobQueue) width(rtt time.Duration, now time.Time) int {
	oldest, n := q.waiting.Front().Value.(*job), q.waiting.Len()
	if !oldest.asks {
		n *= linesPerJob
	}
	for at := oldest.since; n < len(q.members); n *= 2 {
		if at = at.Add(widenTrips * rtt); at.After(now) {
			q.setAlarm(at, now)
			break
		}
	}
	return n
}

// joinLine stands in line at w. Where that is impossible, it tries waiting jobs themselves and returns false.
func (q *jobQueue) joinLine(w *member, now time.Time) bool {
	g := q.g
	if w.legacy {
		q.assignWaiting(w, assumedRoom-w.inFlight, 0, now)
		return false
	}
	if w.poll || !g.linesOut.take(w.name) {
		w.poll = false
		q.assignWaiting(w, 1, 0, now)
		w.restLonger(now)
		return false
	}
	for w.ticket == 0 {
		w.ticket = g.tickets.Add(1)
	}
	// It asks for the member's share only, or the first to answer would get all the jobs.
	share := (q.demand(w, now) - w.pinned + len(q.members) - 1) / len(q.members)
	a := attempt{to: w, ticket: w.ticket, route: w.route}
	line := codec.Line{Slots: uint8(min(share+w.pinned, math.MaxUint8))}
	return g.m.crew.Start(func() {
		r := q.sendLine(&a, line, lineTime)
		g.linesOut.put(w.name)
		q.answered(&a, &r)
	})
}

// answered assigns jobs to the slots that a member has reserved, and releases the rest.
// A ticket that was released is answered too, so slots that crossed the release are not lost.
func (q *jobQueue) answered(a *attempt, r *result) {
	now, w := time.Now(), a.to
	q.mu.Lock()
	defer q.mu.Unlock()
	q.refresh(now)
	w.ticket, w.leaving, w.route = 0, false, r.route
	switch {
	case r.legacy:
	case r.failure != nil:
		w.backOff(r, now)
		w.poll = !r.unreachable
		if r.failure.Outcome == Unknown && !r.unreachable {
			q.release(w, a.ticket, math.MaxUint8)
		}
	case len(r.body) == 1 && r.body[0] > 0:
		unused := int(r.body[0])
		if slices.Contains(q.members, w) {
			unused -= q.assignWaiting(w, unused, a.ticket, now)
		}
		if unused > 0 {
			w.room = unused
			q.release(w, a.ticket, unused)
		}
	}
	q.schedule(now)
}

func (q *jobQueue) leaveLine(w *member) {
	if w.ticket != 0 && !w.leaving {
		w.leaving = true
		q.release(w, w.ticket, 0)
	}
}

// release takes a ticket, if there is one, out of w's line and frees n of its slots.
// If the request is lost, the slots lapse after holdTime. q.mu is held.
func (q *jobQueue) release(w *member, ticket uint32, n int) {
	if ticket != 0 {
		a := attempt{to: w, ticket: ticket, route: w.route}
		q.g.m.crew.Start(func() { q.sendLine(&a, codec.Line{Release: true, Slots: uint8(n)}, holdTime) })
	}
}

// sendLine makes one request to lineTopic.
func (q *jobQueue) sendLine(a *attempt, line codec.Line, limit time.Duration) result {
	m := q.g.m
	line.Kind, line.Reserved = q.kind, q.reserved
	env := codec.Envelope{Kind: codec.KindRequest, From: m.name, To: a.to.name, Topic: lineTopic, Body: line.Append(nil)}
	env.Extras.Job = codec.Job{Group: q.group, Topic: q.topic, RTT: a.rtt, Ticket: a.ticket, Unlisted: q.unlisted}
	r := result{route: a.route}
	if q.g.isSelf(env.To) {
		var reply codec.Reply
		reply.Status, reply.Text, reply.Body = q.g.serveLine(m.ctx, &env, nil)
		r.body, r.failure = outcome(&env, &reply)
		return r
	}
	ctx, cancel := context.WithTimeout(m.ctx, limit)
	defer cancel()
	c := m.begin(ctx)
	defer m.end(c)
	q.g.sendOnce(c, &env, &r)
	return r
}

// probe pings an unreachable member, so that no job has to wait for that dial.
func (q *jobQueue) probe(w *member) {
	m := q.g.m
	ctx, cancel := context.WithTimeout(m.ctx, probeTime)
	defer cancel()
	c := m.begin(ctx)
	defer m.end(c)
	_, failure := m.exchange(c, &codec.Envelope{Kind: codec.KindPing, From: m.name, To: w.name})

	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	w.probing = false
	if failure == nil || isFinal(failure, w.name) { // a job will get the same answer, and report it
		w.down, w.trouble, w.room, w.relayed = false, nil, 1, c.via != ""
	} else {
		w.backOff(&result{failure: failure}, now)
	}
	q.schedule(now)
}
