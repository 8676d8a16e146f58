package unicast

import (
	"cmp"
	"errors"
	"log/slog"
	"math/bits"
	"slices"
	"time"
)

const (
	assumedRoom = 64  // jobs, of a member that has not reported its room
	staleTrips  = 100 // round trips for which "no room" is believed

	// A member that cannot be waited for in line gets nothing for a time that doubles.
	minRest     = time.Millisecond
	maxRest     = 100 * time.Millisecond
	maxDownRest = time.Second // while it is unreachable

	// A member whose handler fails at once is always free, and would attract most jobs.
	pauseAfter = 5 // failures in a row
	minPause   = time.Second
	maxPause   = 30 * time.Second

	// A slow member is chosen last among the free ones.
	slowFactor = 4  // times the typical answer
	slowAfter  = 3  // such answers in a row
	slowRounds = 50 // jobs for each member, after which it gets one again

	// A rapid series of tiny jobs goes to each member in runs, which share system calls.
	maxRun   = 128 // jobs
	runShare = 32  // a run is at most this fraction of a member's jobs so far, so that shares stay even
)

// member is what a jobQueue knows about one instance of a member. The queue's mutex guards all but
// name and instance.
type member struct {
	name     string
	instance uint64
	route

	inFlight int
	turn     uint64    // jobQueue.turns at its last job
	room     int       // as last reported, less the jobs sent since
	heard    time.Time // when that was

	pinned int // waiting jobs that it owns
	barred int // waiting jobs without an owner that it must not get

	ticket  uint32 // with which this node stands in its line; 0: none
	leaving bool   // that ticket is being released
	poll    bool   // it rejected the last ticket, so the next job goes without one

	trouble   error // why it rejected the last job or ticket
	down      bool  // unreachable, until a probe is answered
	probing   bool
	rest      time.Duration
	restUntil time.Time

	failures   uint8 // a bit for each of its last results, the latest lowest
	pause      time.Duration
	pauseUntil time.Time
	slow       int       // slow answers in a row
	slowAt     time.Time // of the last one
}

// route is how a member is reached.
type route struct {
	rtt     time.Duration // 0: not measured yet
	relayed bool          // only through a relay
	legacy  bool          // its release predates groups, so it gets plain envelopes
}

func (w *member) believedFree(now time.Time) bool {
	if w.legacy {
		return w.inFlight < assumedRoom
	}
	return w.room > 0 || w.inFlight == 0 && now.Sub(w.heard) > staleTrips*boundRTT(w.rtt)
}

// usable reports whether w can be sent to now. It has an unreachable member probed.
func (q *jobQueue) usable(w *member, now time.Time) bool {
	if w.rest > 0 && now.Before(w.restUntil) {
		return false
	}
	if w.down && !w.probing {
		w.probing = q.g.m.crew.Start(func() { q.probe(w) })
	}
	return !w.down
}

// compare ranks members, the best first. Room is no criterion: all senders would run to the same member.
func (q *jobQueue) compare(a, b *member) int {
	switch slow := q.isSlow(a); {
	case slow == q.isSlow(b):
		return cmp.Or(a.inFlight-b.inFlight, cmp.Compare(a.turn, b.turn))
	case slow:
		return 1
	}
	return -1
}

// continuesRun reports whether the member of the last job should get the next one, too.
// It must be idle, or have reported that it would begin a whole run within admitTrips.
func (q *jobQueue) continuesRun(now time.Time) bool {
	const rapid = admitTrips * minRTT
	w := q.latest
	return w != nil && q.run < min(maxRun, q.turns/uint64(runShare*len(q.members))) &&
		q.typical < rapid && now.Sub(q.answeredAt) < rapid && w.failures == 0 && w.slow == 0 &&
		(w.inFlight == 0 || w.room >= maxRun && w.room <= maxRoom)
}

func (q *jobQueue) isSlow(w *member) bool {
	return w.slow >= slowAfter && q.turns-w.turn < uint64(slowRounds*len(q.members))
}

// paused reports whether w gets no jobs because its handler keeps failing. That needs another
// member which does well, or bad messages could close the whole group.
func (q *jobQueue) paused(w *member, now time.Time) bool {
	return w.pause > 0 && now.Before(w.pauseUntil) && slices.ContainsFunc(q.members, func(other *member) bool {
		return bits.OnesCount8(other.failures) <= 1 && (other.trouble == nil || other.trouble == ErrBusy)
	})
}

// learn updates the view of a member from the result of an attempt.
func (q *jobQueue) learn(a *attempt, r *result, now time.Time) {
	w := a.to
	w.route, w.room, w.heard = r.route, max(r.room, 0), now
	switch {
	case r.failure == nil || r.failure.Outcome == Handled || errors.Is(r.failure, ErrNoResult):
		w.trouble, w.rest = nil, 0
		if r.room < 0 {
			w.room = 1
		}
		q.learnHandled(w, r.failure, now.Sub(a.begun), now)
	case r.legacy != a.legacy, errors.Is(r.failure, ErrKeyReused): // neither is the member's fault
	case r.failure.Err == ErrBusy && r.room == 0 && a.ticket == 0 && w.rest == 0:
		w.trouble = ErrBusy // its line will tell when it is free
	case r.failure.Outcome == NotDelivered || r.unreachable:
		w.backOff(r, now)
	}
}

// backOff makes w rest after a failure.
func (w *member) backOff(r *result, now time.Time) {
	w.trouble, w.down = r.failure.Err, w.down || r.unreachable
	w.restLonger(now)
}

func (w *member) restLonger(now time.Time) {
	if w.rest > 0 && now.Before(w.restUntil) {
		return
	}
	most := maxRest
	if w.down {
		most = maxDownRest
	}
	w.rest = min(max(2*w.rest, minRest), most)
	w.restUntil = now.Add(w.rest)
}

// learnHandled records that w's handler has returned. A Failure is an answer, such as "not found",
// and does not count against the member.
func (q *jobQueue) learnHandled(w *member, failure *Error, took time.Duration, now time.Time) {
	w.failures <<= 1
	if failure != nil && !errors.As(failure, new(*Failure)) {
		w.failures |= 1
		if bits.TrailingZeros8(^w.failures) < pauseAfter || w.pause > 0 && now.Before(w.pauseUntil) {
			return
		}
		w.pause = min(max(2*w.pause, minPause), maxPause)
		w.pauseUntil = now.Add(w.pause)
		if q.paused(w, now) {
			q.g.m.pool.Warn("member is paused because its handler keeps failing", slog.String("peer", w.name),
				slog.String("group", q.group), slog.String("topic", q.topic), slog.Duration("for", w.pause))
		}
		return
	}
	w.pause, q.answeredAt = 0, now
	switch {
	case q.typical == 0:
		q.typical = took
	case took > q.typical:
		q.typical += q.typical/8 + 1
	default:
		q.typical -= q.typical / 9
	}
	if took <= slowFactor*q.typical+admitTrips*minRTT {
		w.slow = 0
	} else if took <= now.Sub(w.slowAt) { // one stall delays all jobs in flight, and counts once
		w.slow, w.slowAt = w.slow+1, now
	}
}
