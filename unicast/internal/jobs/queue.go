package jobs

import (
	"container/list"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

const (
	directTries = 2  // number of members that a job tries before it waits for a reservation
	idleChoices = 16 // number of idle, healthy members after which the search for a free member stops
)

// A Queue is a sender's state for one Key: its view of the members, and the waiting jobs. While jobs are waiting, the
// watch goroutine handles timers and membership changes. s.mu guards the Queue.
type Queue struct {
	key   Key
	s     *Sender
	users atomic.Int64

	changed <-chan struct{} // closed when members may be out of date
	names   []string        // if set, used instead of the group's members
	members []*memberView
	ranked  []ranked         // the seeds of members; empty until a job has an owner
	cursor  int              // the position in members at which the search for a free member starts
	empty   error            // why members is empty
	emptied time.Time        // when members became empty
	partial bool             // the member list may be incomplete, because the node is still fetching
	overdue map[string]error // live nodes whose membership could not be fetched in time

	notJoined error // set while this node has reached no seed, and so cannot tell which member owns a key

	attempts         uint64        // total number of attempts
	typical          time.Duration // moving median of the latency of successful replies
	answeredAt       time.Time     // time of the last successful reply
	latest           *memberView   // the member that got the last job; nil after a membership change
	run              uint64        // number of consecutive jobs sent to latest
	timeoutsPerReply int           // moving average of the timeouts between two replies, scaled by replyScale

	waiting list.List     // *Job values, oldest first
	rule    overload.Rule // decides when to shed the jobs without an owner
	total   int           // number of waiting jobs, including all that a Feed's entry represents
	shared  int           // number of waiting jobs without an owner
	// rank is the logical time at which the Queue started waiting or was last served. Among Queues that share a ticket,
	// the lowest rank gets the next slot.
	rank    uint64
	alarm   *time.Timer // wakes watch; nil if watch is not running
	alarmAt time.Time   // zero if alarm is not set
}

func (q *Queue) Release() { q.users.Add(-1) }

func (q *Queue) SetMembers(names []string) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if slices.Equal(names, q.names) {
		return
	}
	q.names = slices.Clone(names)
	q.changed = nil
	now := time.Now()
	q.refreshLocked(now)
	q.scheduleLocked(now)
}

func (q *Queue) refreshLocked(now time.Time) {
	select {
	case <-q.changed:
	default:
		// A nil channel means that the members were never loaded, or may change without notice.
		if q.changed != nil {
			return
		}
	}
	gone := make(map[string]*memberView, len(q.members))
	for _, w := range q.members {
		gone[w.Name] = w
		q.emptied = now
	}
	listed := q.s.cfg.Host.Members(q.key.Group, q.names)
	q.changed, q.overdue = listed.Changed, listed.Overdue
	q.partial = errors.Is(listed.Err, await.ErrNotFetched)
	q.empty, q.notJoined = nil, nil
	if wiring.IsNotJoined(listed.Err) {
		q.notJoined = listed.Err
	}
	if len(listed.Members) == 0 {
		q.empty = listed.Err
	}

	changed := false
	q.members, q.ranked = make([]*memberView, len(listed.Members)), nil
	for i, m := range listed.Members {
		w := gone[m.Name]
		if w != nil && w.Instance == m.Instance {
			delete(gone, m.Name)
		} else {
			// The member is new or has restarted, so discard any state from its previous instance.
			w = newMemberView(q, m)
			changed = true
		}
		q.members[i] = w
	}
	for _, w := range gone {
		w.gone = true
		q.s.leaveWaitListLocked(w)
	}
	if changed || len(gone) > 0 {
		q.latest = nil
		q.recountLocked(now)
	}
}

func (q *Queue) recountLocked(now time.Time) {
	q.total, q.shared = 0, 0
	for _, w := range q.members {
		w.pinned, w.barred = 0, 0
	}
	for j := range q.eachLocked {
		err := q.constrainLocked(j, now)
		q.countLocked(j, j.copies)
		if err != nil {
			// Every remaining member has permanently rejected this job.
			q.failLocked(j, err)
		}
	}
	q.setAlarmLocked(now, now)
}

// eachLocked yields the waiting jobs, oldest first. The yielded job may be removed.
func (q *Queue) eachLocked(yield func(*Job) bool) {
	for e := q.waiting.Front(); e != nil; {
		j := e.Value.(*Job)
		e = e.Next()
		if !yield(j) {
			return
		}
	}
}

func (q *Queue) oldestLocked() *Job { return q.waiting.Front().Value.(*Job) }

// constrainLocked determines the owner of j, and whether j.Avoid can be honored. If there are members but none may
// get the job, it returns the job's last rejection.
func (q *Queue) constrainLocked(j *Job, now time.Time) error {
	if j.Owned {
		j.owner = q.ownerOfLocked(j.OwnerKey)
		if j.FailOver && j.owner != nil && j.owner.refuses {
			j.owner = q.nextOwnerLocked(j, now)
		}
	}
	j.avoiding = len(j.Avoid) > 0 && !j.avoidExpired
	if j.avoiding {
		j.avoiding = slices.ContainsFunc(q.members, func(w *memberView) bool { return j.fits(w) && !w.down && !q.pausedLocked(w, now) })
	}
	if j.rejection == nil || len(q.members) == 0 || slices.ContainsFunc(q.members, j.fits) {
		return nil
	}
	return j.rejection
}

func (q *Queue) ownerOfLocked(key string) *memberView {
	if len(q.members) == 0 {
		return nil
	}
	for _, w := range q.members[len(q.ranked):] {
		q.ranked = append(q.ranked, ranked{seed: seedOf(w.Name)})
	}
	owner, _ := highest(q.ranked, hashText(key))
	return q.members[owner]
}

func (q *Queue) nextOwnerLocked(j *Job, now time.Time) *memberView {
	running := slices.DeleteFunc(slices.Clone(q.members), func(w *memberView) bool {
		return w.refuses && !q.usableLocked(w, now) // usableLocked also starts a probe
	})
	if len(running) == 0 {
		return j.owner
	}
	return running[Owner(running, j.OwnerKey)]
}

// reconsiderLocked reruns constrainLocked for a waiting job. The membership must not have changed.
func (q *Queue) reconsiderLocked(j *Job, now time.Time) {
	q.countLocked(j, -j.copies)
	_ = q.constrainLocked(j, now) // can fail only after a membership change
	q.countLocked(j, j.copies)
}

// reviewAvoidedLocked lets waiting jobs go to the members in Job.Avoid once all other members are down or paused. A
// Feed also uses them after waiting for avoidTime.
func (q *Queue) reviewAvoidedLocked(now time.Time) {
	if !slices.ContainsFunc(q.members, func(w *memberView) bool { return w.barred > 0 }) {
		return
	}
	troubled := slices.ContainsFunc(q.members, func(w *memberView) bool { return w.down || q.pausedLocked(w, now) })
	for j := range q.eachLocked {
		if !j.avoiding {
			continue
		}
		// Only a Feed needs a time limit, because a call has its context.
		if j.feed != nil {
			until := j.since.Add(avoidTime)
			j.avoidExpired = !now.Before(until)
			q.setAlarmLocked(until, now)
		}
		if troubled || j.avoidExpired {
			q.reconsiderLocked(j, now)
		}
	}
}

// countLocked adds n waiting jobs like j to the members' demand. n may be negative.
func (q *Queue) countLocked(j *Job, n int) {
	q.total += n
	if j.Owned {
		// While the group is empty, a key has no owner.
		if j.owner != nil {
			j.owner.pinned += n
		}
		return
	}
	q.shared += n
	if len(j.excluded) == 0 && !j.avoiding {
		return
	}
	for _, w := range q.members {
		if !j.fits(w) {
			w.barred += n
		}
	}
}

// demandLocked returns how many of the waiting jobs w may get.
func (q *Queue) demandLocked(w *memberView, now time.Time) int {
	switch {
	case w.gone:
		return 0
	case q.pausedLocked(w, now):
		// A paused member still gets the jobs that it owns, because they cannot go elsewhere.
		return w.pinned
	}
	return w.pinned + q.shared - w.barred
}

// shareLocked returns the fair share of the waiting jobs for w. Without this limit, the first member to reply would
// get all of them.
func (q *Queue) shareLocked(w *memberView, now time.Time) int {
	demand := q.demandLocked(w, now)
	if demand == 0 {
		return 0
	}
	return w.pinned + (demand-w.pinned+len(q.members)-1)/len(q.members)
}

// findFreeLocked returns the best member for j that is believed to be free and has no older job waiting for it, or
// nil. In a large group, it compares only the next idleChoices idle members, and successive searches rotate.
func (q *Queue) findFreeLocked(j *Job, now time.Time) *memberView {
	if j.needsTicket() || j.tries >= directTries {
		return nil
	}
	free := func(w *memberView) bool {
		return j.fits(w) && w.believedFree(now) && (j.Owned || !q.pausedLocked(w, now)) && q.demandLocked(w, now) == 0
	}
	if q.continuesRunLocked(now) && q.usableLocked(q.latest, now) && free(q.latest) {
		return q.latest
	}
	var best *memberView
	bestAt, idle := 0, 0
	for i := range q.members {
		at := (q.cursor + i) % len(q.members)
		w := q.members[at]
		if j.Owned && w != j.owner && !w.down {
			continue // an unreachable member is still visited, because usableLocked starts its probe
		}
		if !q.usableLocked(w, now) || !free(w) {
			continue
		}
		if best == nil || q.compareLocked(w, best) < 0 {
			best, bestAt = w, at
		}
		if w.inFlight == 0 && !q.isSlowLocked(w) {
			idle++
		}
		if idle == idleChoices {
			q.cursor = bestAt + 1
			break
		}
	}
	return best
}

func (q *Queue) beginLocked(w *memberView, t ticket, now time.Time) Attempt {
	if q.latest != w {
		q.latest, q.run = w, 0
	}
	q.run++
	q.attempts++
	w.lastAttempt = q.attempts
	w.inFlight++
	w.capacity--
	a := Attempt{Route: w.Route, to: w, ticket: t, begun: now, isTrial: w.beginTrial(now)}
	a.Lead = t.lead
	return a
}

// assignWaitingLocked assigns up to n waiting jobs to w, and returns the number assigned. onCredit means that w has
// reported capacity but reserved nothing. Assignment then stops at the first job that needs a ticket.
func (q *Queue) assignWaitingLocked(w *memberView, n int, t ticket, onCredit bool, now time.Time) (assigned int) {
	n = min(n, q.demandLocked(w, now))
	for e := q.waiting.Front(); e != nil && assigned < n; {
		j := e.Value.(*Job)
		next := e.Next()
		if !j.fits(w) || !j.Owned && q.pausedLocked(w, now) {
			e = next
			continue
		}
		if onCredit && (j.needsTicket() || j.tries > 0) {
			// A job that was already rejected waits for a reservation. Reported capacity is lost as soon as another
			// sender joins the waiting list, so the job could otherwise be rejected repeatedly while later jobs take
			// the reserved slots.
			break
		}
		if !j.wait.Start(now) {
			q.interruptLocked(j, overload.ErrShed, now)
			e = next
			continue
		}
		assigned++
		t.assigned++
		if j.feed != nil {
			j.feed.serveWaitingLocked(q.beginLocked(w, t, now), now)
		} else {
			j.assign(q.beginLocked(w, t, now))
			q.removeLocked(j)
		}
		if next != nil || j.feed == nil || j.entry == nil { // a Feed at the end of the queue also gets the next slot
			e = next
		}
	}
	if assigned > 0 {
		q.rank = q.s.tickLocked()
	}
	return assigned
}

// insertLocked adds j to the waiting jobs. A job that was rejected returns to its original position.
func (q *Queue) insertLocked(j *Job, now time.Time) {
	if j.since.IsZero() {
		j.since = now
	}
	if q.waiting.Len() == 0 {
		q.rank = q.s.tickLocked()
	}
	before := q.waiting.Back()
	for before != nil && before.Value.(*Job).number > j.number {
		before = before.Prev()
	}
	if before == nil {
		j.entry = q.waiting.PushFront(j)
	} else {
		j.entry = q.waiting.InsertAfter(j, before)
	}
	q.countLocked(j, j.copies)
	j.wait = j.ruleIn(q).Enqueue("", j.arrived, overload.Deadline{At: j.Deadline}, func(wait *overload.Wait) { q.shed(j, wait) })
	if q.alarm == nil {
		q.alarm = time.NewTimer(TicketLifetime)
		q.s.cfg.Go(q.watch)
	}
}

func (q *Queue) removeLocked(j *Job) {
	q.countLocked(j, -j.copies)
	q.waiting.Remove(j.entry)
	j.entry = nil
	if j.listener != nil {
		j.listener.Ready()
	} else if j.feed == nil {
		close(j.ready)
	}
}

func (q *Queue) failLocked(j *Job, err error) {
	j.err = err
	j.wait.Cancel()
	q.removeLocked(j)
}

func (q *Queue) whyWaitingLocked(j *Job, now time.Time) error {
	full, why := 0, q.empty
	for _, w := range q.members {
		switch {
		case !j.fits(w):
			// The job cannot go to this member, so its state is irrelevant.
		case q.pausedLocked(w, now) && !j.Owned:
			why = fmt.Errorf("%s is paused because %s", w.Name, w.pauseReason())
		case w.hangs && w.lastErr == nil:
			why = fmt.Errorf("%s: %w", w.Name, errHangs)
		case w.lastErr == nil || w.lastErr == peer.ErrBusy:
			full++
		default:
			why = fmt.Errorf("%s: %w", w.Name, w.lastErr)
		}
	}
	switch {
	case full > 0 && j.Owned:
		return fmt.Errorf("%w: the key's owner %s has no free slot (concurrency limit reached)", peer.ErrBusy, j.owner.Name)
	case why == nil:
		return fmt.Errorf("%w: no free slot at %d of %d members (concurrency limit reached)", peer.ErrBusy, full, len(q.members))
	case full > 0:
		return fmt.Errorf("%w: no free slot at %d of %d members; %v", peer.ErrBusy, full, len(q.members), why)
	}
	return why
}

func (q *Queue) Finish(a *Attempt, r *Result) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	q.finishLocked(a, r, time.Now())
}

func (q *Queue) finishLocked(a *Attempt, r *Result, now time.Time) {
	w := a.to
	w.inFlight--
	if a.isTrial {
		w.endTrial()
	}
	if r.Verdict != Unsent {
		q.recordResultLocked(a, r, now)
	}
	a.reportServiceTime(r.Verdict, now)
	if r.SlotUnused {
		// Release the reserved slot for other senders instead of letting it expire.
		q.s.releaseLocked(w, a.ticket, 1)
	}
	if q.waiting.Len() == 0 {
		return
	}
	if (r.Verdict == Answered || r.Verdict == Failed) && q.usableLocked(w, now) {
		// Use the reported capacity for waiting jobs, which saves the round trip of a ticket. Subtract all jobs in
		// flight, because any of them may have reached the member after its report.
		credit := min(w.capacity-w.inFlight, q.shareLocked(w, now))
		q.assignWaitingLocked(w, credit, ticket{}, true, now)
	}
	q.scheduleLocked(now)
}
