package jobs

import (
	"cmp"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

const (
	assumedCapacity = 64  // jobs, of a member that has not reported its room
	staleTrips      = 100 // round trips for which "no room" is believed

	// A slow member is chosen last among the free ones.
	slowFactor = 4  // times the typical answer
	slowAfter  = 3  // such answers in a row
	slowRounds = 50 // jobs for each member, after which it gets one again

	// A rapid series of tiny jobs goes to each member in runs, which share system calls.
	rapid    = time.Millisecond // an answer that takes less says nothing about a member's speed
	maxRun   = 128              // jobs
	runShare = 32               // a run is at most this fraction of a member's jobs so far, so that shares stay even
)

// A member that cannot be waited for in line rests: it gets nothing for a time that doubles.
const (
	minBackoff     = time.Millisecond
	maxBackoff     = 100 * time.Millisecond
	maxDownBackoff = time.Second // while it is unreachable
)

// Route is how a member is reached.
type Route struct {
	RTT    time.Duration // 0: not measured yet
	Lead   time.Duration // that a ticket and its jobs add to RTT; see Result.Recording
	Legacy bool          // its release predates groups, so it gets plain envelopes
}

// Verdict is what an attempt says about its member.
type Verdict uint8

const (
	Unsent      Verdict = iota // the member was not involved
	Answered                   // its handler has returned an answer, be that "not found"
	Failed                     // its handler has failed
	Full                       // it had no free slot
	Rejected                   // it has rejected the job for another reason
	Unreachable                // no answer came, and the connection is at fault
	Blameless                  // the member is not at fault
	TimedOut                   // it had the job until the caller's deadline
	Canceled                   // it had the job until the caller canceled
	Shed                       // the job waited too long for it
)

// Result is what came of one attempt at one member.
type Result struct {
	Route
	Verdict    Verdict
	Err        error // the cause, for Full, Rejected and Unreachable
	Capacity   int   // as the member reported it; -1: not reported
	SlotUnused bool  // a slot that was reserved for the attempt may still be

	// Recording is how long the owner took to record a job that may go ahead, or 0. The slot was idle for
	// that time as for the round trip.
	Recording time.Duration
}

// memberView is what a Queue knows about one instance of a member. s.mu guards all but Name and Instance.
type memberView struct {
	Name     string
	Instance uint64
	Route
	queue *Queue
	gone  bool // it is no member any more

	inFlight    int
	lastAttempt uint64    // Queue.attempts at its last job
	capacity    int       // as last reported, less the jobs sent since
	reportedAt  time.Time // when that was

	recording time.Duration // mean of Result.Recording

	pinned int           // waiting jobs that it owns
	barred int           // waiting jobs without an owner that it must not get
	rule   overload.Rule // for the jobs that it owns

	line        *waitQueue // in which the queue stands at this member; nil: none
	sharesUntil time.Time  // then it asks again whether the shared line is still the right one
	alone       bool       // its next ticket must not be shared
	awaitsQuota bool       // it is in quota.waiting
	poll        bool       // it rejected the last ticket, so the next job goes without one

	lastErr      error // why it rejected the last job or ticket
	down         bool  // unreachable, until a probe is answered
	probing      bool
	refuses      bool // it is down, and its port refuses connections, so its process has exited
	backoff      await.Backoff
	backoffUntil time.Time // zero: it has handled a job since its last rest

	breaker
	slow   int       // slow answers in a row
	slowAt time.Time // of the last one
}

func newMemberView(q *Queue, m Member) *memberView {
	return &memberView{Name: m.Name, Instance: m.Instance, queue: q, capacity: assumedCapacity}
}

func (w *memberView) name() string { return w.Name }

func (w *memberView) believedFree(now time.Time) bool {
	if w.Legacy {
		// An earlier release reports no room.
		return w.inFlight < assumedCapacity
	}
	return w.capacity > 0 || w.inFlight == 0 && now.Sub(w.reportedAt) > staleTrips*BoundRTT(w.RTT)
}

func (w *memberView) inBackoff(now time.Time) bool {
	return !w.backoffUntil.IsZero() && now.Before(w.backoffUntil)
}

// usableLocked reports whether w can be sent to now. It has an unreachable member probed.
func (q *Queue) usableLocked(w *memberView, now time.Time) bool {
	if w.inBackoff(now) {
		return false
	}
	if w.down && !w.probing {
		w.probing = q.s.cfg.Go(func() { q.probe(w) })
	}
	return !w.down
}

// probe pings an unreachable member, so that no job has to wait for that dial.
func (q *Queue) probe(w *memberView) {
	r := q.s.cfg.Host.Probe(w.Name)
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	now := time.Now()
	w.probing = false
	if r.Verdict == Answered {
		// The member is back. One job finds out how much room it has.
		w.down = false
		w.setRefuses(false, now)
		w.lastErr = nil
		w.capacity = 1
	} else {
		w.backOff(&r, now)
	}
	q.scheduleLocked(now)
}

// compareLocked ranks members, the best first. Room is no criterion: all senders would run to the same member.
func (q *Queue) compareLocked(a, b *memberView) int {
	switch slow := q.isSlowLocked(a); {
	case slow == q.isSlowLocked(b):
		return cmp.Or(a.inFlight-b.inFlight, cmp.Compare(a.lastAttempt, b.lastAttempt))
	case slow:
		return 1
	}
	return -1
}

// continuesRunLocked reports whether the member of the last job should get the next one, too.
func (q *Queue) continuesRunLocked(now time.Time) bool {
	w := q.latest
	switch {
	case w == nil || q.run >= min(maxRun, q.attempts/uint64(runShare*len(q.members))):
		// The members have changed, or this one has had its share.
		return false
	case q.typical >= rapid || now.Sub(q.answeredAt) >= rapid:
		// The jobs are too slow or too far apart to share system calls.
		return false
	case w.failures != 0 || w.slow != 0:
		// The member has lately failed or been slow.
		return false
	}
	// A member without a limit reports more than maxRoom, which says nothing about its speed.
	return w.inFlight == 0 || w.capacity >= maxRun && w.capacity <= maxRoom
}

func (q *Queue) isSlowLocked(w *memberView) bool {
	return w.slow >= slowAfter && q.attempts-w.lastAttempt < uint64(slowRounds*len(q.members))
}

// recordResultLocked updates the view of a member from the result of an attempt.
func (q *Queue) recordResultLocked(a *Attempt, r *Result, now time.Time) {
	w := a.to
	w.Route = r.Route
	w.recording = movingMean(w.recording, min(r.Recording, maxLead))
	if r.Verdict != Shed { // such a job may not have left this node
		w.capacity, w.reportedAt = max(r.Capacity, 0), now
	}
	switch r.Verdict {
	case Answered, Failed:
		w.lastErr = nil
		w.backoffUntil = time.Time{}
		w.backoff.Reset()
		if r.Capacity < 0 {
			w.capacity = 1 // the answer has freed one slot at least
		}
		q.recordReplyLocked(w, now.Sub(a.begun), now)
		if r.Verdict == Failed {
			q.recordFailureLocked(w, now)
		} else {
			q.recordLatencyLocked(w, now.Sub(a.begun), now)
		}
	case TimedOut, Canceled, Shed:
		if a.isCall() { // stored jobs and published messages have their own retry schedules
			q.recordTimeoutLocked(a, now)
		}
	case Full:
		// Its line will tell when it is free. That is no help if it rejects jobs although it reports room or has
		// reserved a slot: its handler is what rejects them.
		if r.Capacity == 0 && a.ticket.number == 0 && w.backoffUntil.IsZero() {
			w.lastErr = peer.ErrBusy
		} else {
			w.backOff(r, now)
		}
	case Rejected, Unreachable:
		w.backOff(r, now)
	}
}

// backOff makes w rest after a failure.
func (w *memberView) backOff(r *Result, now time.Time) {
	w.lastErr = r.Err
	w.down = w.down || r.Verdict == Unreachable
	if r.Verdict == Unreachable && sockerr.Refused(r.Err) {
		w.setRefuses(true, now)
	}
	w.extendBackoff(now)
}

// setRefuses moves the waiting jobs that may fail over from or back to w.
func (w *memberView) setRefuses(refuses bool, now time.Time) {
	if w.refuses != refuses {
		w.refuses = refuses
		w.queue.recountLocked(now)
	}
}

func (w *memberView) extendBackoff(now time.Time) {
	if w.inBackoff(now) {
		return // the jobs that were in flight together count once
	}
	w.backoff.Min, w.backoff.Max = minBackoff, maxBackoff
	if w.down {
		w.backoff.Max = maxDownBackoff
	}
	w.backoffUntil = now.Add(w.backoff.Next())
}

// recordLatencyLocked records how long a successful answer of w took.
func (q *Queue) recordLatencyLocked(w *memberView, took time.Duration, now time.Time) {
	w.pause = 0
	q.answeredAt = now
	// Steps of a fixed ratio toward each sample approximate the median, which no outlier moves far.
	switch {
	case q.typical == 0:
		q.typical = took
	case took > q.typical:
		q.typical += q.typical/8 + 1
	default:
		q.typical -= q.typical / 9
	}
	if took <= slowFactor*q.typical+rapid {
		w.slow = 0
	} else if took <= now.Sub(w.slowAt) { // one stall delays all jobs in flight, and counts once
		w.slow++
		w.slowAt = now
	}
}
