package jobs

import (
	"slices"
	"time"
)

const (
	waitListsPerJob = 3  // number of waiting lists that a sender initially joins for a rejected job
	widenTrips      = 20 // round trips after which the number of waiting lists doubles
	maxWidening     = time.Second
)

func (q *Queue) watch() {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	for q.waiting.Len() > 0 && !q.s.closed() {
		alarm, changed := q.alarm.C, q.changed
		q.s.mu.Unlock()
		select {
		case <-alarm:
		case <-changed:
		case <-q.s.cfg.Done:
		}
		q.s.mu.Lock()
		now := time.Now()
		q.alarmAt = time.Time{}
		q.refreshLocked(now)
		q.scheduleLocked(now)
	}
	q.alarm.Stop()
	q.alarm, q.alarmAt = nil, time.Time{}
}

// setAlarmLocked makes watch run no later than at. It ignores times in the past.
func (q *Queue) setAlarmLocked(at, now time.Time) {
	if q.alarm != nil && !at.Before(now) && (q.alarmAt.IsZero() || at.Before(q.alarmAt)) {
		q.alarmAt = at
		q.alarm.Reset(at.Sub(now))
	}
}

// scheduleLocked joins the members' waiting lists that the waiting jobs need, and leaves the others.
func (q *Queue) scheduleLocked(now time.Time) {
	if q.empty != nil {
		q.expireLocked(now)
	}
	q.reviewAvoidedLocked(now)
	q.joinWaitListsLocked(now)
	for _, w := range q.members {
		if q.demandLocked(w, now) == 0 {
			q.s.leaveWaitListLocked(w)
		}
		if w.inBackoff(now) {
			q.setAlarmLocked(w.backoffUntil, now)
		}
		if w.pause > 0 && w.pauseUntil.After(now) {
			q.setAlarmLocked(w.pauseUntil, now)
		}
	}
	if q.waiting.Len() == 0 {
		q.setAlarmLocked(now, now) // makes watch exit
	}
}

// joinWaitListsLocked joins the waiting lists of the best members, and of every member that owns a waiting job.
func (q *Queue) joinWaitListsLocked(now time.Time) {
	var best *memberView
	standing := 0
	for _, w := range q.members {
		if q.demandLocked(w, now) == 0 {
			continue
		}
		q.reviewSharingLocked(w, now)
		if w.waitQueue != nil {
			standing++
		} else if q.usableLocked(w, now) && (best == nil || q.compareLocked(w, best) < 0) {
			best = w
		}
	}
	if best == nil {
		return
	}
	missing := q.widthLocked(BoundRTT(best.RTT), now) - standing
	needed := func(w *memberView) bool {
		return (missing > 0 || w.pinned > 0) && w.waitQueue == nil && q.demandLocked(w, now) > 0 && q.usableLocked(w, now)
	}
	if needed(best) && q.joinWaitListLocked(best, now) {
		missing--
	}
	// The best member is often enough, and then there is nothing to sort.
	var others []*memberView
	for _, w := range q.members {
		if w != best && needed(w) {
			others = append(others, w)
		}
	}
	slices.SortFunc(others, q.compareLocked)
	for _, w := range others {
		if needed(w) && q.joinWaitListLocked(w, now) { // an earlier member may have taken the jobs
			missing--
		}
	}
}

// expireLocked fails the calls that have waited longer than their Grace for an empty group to get a member.
func (q *Queue) expireLocked(now time.Time) {
	for j := range q.eachLocked {
		switch until := q.emptied.Add(j.Grace); {
		case j.feed != nil:
			// A Feed waits indefinitely.
		case until.After(now):
			q.setAlarmLocked(until, now)
		default:
			q.failLocked(j, q.empty)
		}
	}
}

// widthLocked returns how many waiting lists to join, and sets the alarm for when that number next doubles.
func (q *Queue) widthLocked(rtt time.Duration, now time.Time) int {
	oldest := q.oldestLocked()
	n := q.total
	if !oldest.needsTicket() { // the job was rejected, so the members are probably busy
		n *= waitListsPerJob
	}
	// Double every widenTrips round trips, or after maxWidening if that is sooner. Always wait two round trips, so that
	// a member on a high-latency link can reply.
	step := min(widenTrips*rtt, max(maxWidening, 2*rtt))
	for at := oldest.since.Add(step); n < len(q.members); at = at.Add(step) {
		if at.After(now) {
			q.setAlarmLocked(at, now)
			break
		}
		n *= 2
	}
	return n
}
