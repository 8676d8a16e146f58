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
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// directTries is the number of members that a job is sent to before it waits.
const directTries = 2

// Queue is a sender's state for one Key: its view of the members, and the jobs that wait.
// While jobs wait, the goroutine watch follows time and membership. s.mu guards the Queue.
type Queue struct {
	key   Key
	s     *Sender
	users atomic.Int64

	changed  <-chan struct{} // closed when members may be out of date
	names    []string        // replace the Directory's members
	revision uint64          // of names
	members  []*memberView
	empty    error            // why there are none
	emptied  time.Time        // since when
	partial  bool             // the Directory is fetching services that may add members
	overdue  map[string]error // see Membership

	attempts         uint64        // counts attempts
	typical          time.Duration // moving median of the time to a successful answer
	answeredAt       time.Time     // of the last one
	latest           *memberView   // that got the last job; nil if it has gone
	run              uint64        // jobs that it got in a row
	timeoutsPerReply int           // moving mean; see hangThresholdLocked

	waiting list.List     // of *Job, oldest first
	rule    overload.Rule // for the jobs without an owner
	total   int           // waiting jobs; the entry of a Feed stands for many
	shared  int           // those without an owner
	rank    uint64        // when it began to wait or was last served; the lowest gets the next slot of a shared line
	alarm   *time.Timer   // wakes watch; nil while that does not run
	alarmAt time.Time     // zero: it is not set
}

// Release ends a use of q that Sender.Queue has begun.
func (q *Queue) Release() { q.users.Add(-1) }

// SetMembers replaces the Directory's members by names, unless names of a higher revision are known.
func (q *Queue) SetMembers(names []string, revision uint64) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if revision < q.revision {
		return
	}
	q.revision = revision
	if slices.Equal(names, q.names) {
		return
	}
	q.names = slices.Clone(names)
	q.changed = nil
	now := time.Now()
	q.refreshLocked(now)
	q.scheduleLocked(now)
}

// refreshLocked brings the members up to date.
func (q *Queue) refreshLocked(now time.Time) {
	select {
	case <-q.changed:
	default:
		// Without a channel, the members were never read or may change unannounced.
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
	q.empty = nil
	if len(listed.Members) == 0 {
		q.empty = listed.Err
	}

	changed := false
	q.members = make([]*memberView, len(listed.Members))
	for i, m := range listed.Members {
		w := gone[m.Name]
		if w != nil && w.Instance == m.Instance {
			delete(gone, m.Name)
		} else {
			// The member is new, or has restarted. What was learnt of its last instance does not hold.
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

// recountLocked decides anew where the waiting jobs may go.
func (q *Queue) recountLocked(now time.Time) {
	q.total, q.shared = 0, 0
	for _, w := range q.members {
		w.pinned, w.barred = 0, 0
	}
	for j := range q.eachLocked {
		err := q.constrainLocked(j, now)
		q.countLocked(j, j.copies)
		if err != nil {
			// Each remaining member has rejected this job for good.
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

// oldestLocked returns the first waiting job. There must be one.
func (q *Queue) oldestLocked() *Job { return q.waiting.Front().Value.(*Job) }

// constrainLocked finds j's owner, and gives up its wish to avoid members if it must.
// It returns the job's last rejection if there are members and none may get it.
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
	return q.members[Owner(q.members, key)]
}

// nextOwnerLocked returns the member that will own j's key once gossip has removed those that refuse connections. If all
// refuse, it returns the current owner.
func (q *Queue) nextOwnerLocked(j *Job, now time.Time) *memberView {
	running := slices.DeleteFunc(slices.Clone(q.members), func(w *memberView) bool {
		return w.refuses && !q.usableLocked(w, now) // this also probes whether it is back
	})
	if len(running) == 0 {
		return j.owner
	}
	return running[Owner(running, j.OwnerKey)]
}

// reconsiderLocked is constrain for a job that waits, while the members are the same.
func (q *Queue) reconsiderLocked(j *Job, now time.Time) {
	q.countLocked(j, -j.copies)
	_ = q.constrainLocked(j, now) // only other members could make it fail
	q.countLocked(j, j.copies)
}

// reviewAvoidedLocked lets waiting jobs go to the members that they avoid, once all others are down or paused,
// or have been busy for avoidTime.
func (q *Queue) reviewAvoidedLocked(now time.Time) {
	if !slices.ContainsFunc(q.members, func(w *memberView) bool { return w.barred > 0 }) {
		// No waiting job avoids a member.
		return
	}
	troubled := slices.ContainsFunc(q.members, func(w *memberView) bool { return w.down || q.pausedLocked(w, now) })
	for j := range q.eachLocked {
		if !j.avoiding {
			continue
		}
		// A call ends with its context, but a Feed could wait for ever.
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
		// Jobs with an owner can go nowhere else.
		return w.pinned
	}
	return w.pinned + q.shared - w.barred
}

// shareLocked returns how many of the waiting jobs w should get at once.
// With more, the first member to answer would get all of them.
func (q *Queue) shareLocked(w *memberView, now time.Time) int {
	demand := q.demandLocked(w, now)
	if demand == 0 {
		return 0
	}
	return w.pinned + (demand-w.pinned+len(q.members)-1)/len(q.members)
}

// findFreeLocked returns the best member for j that is believed free and has no older job waiting for it, or nil.
func (q *Queue) findFreeLocked(j *Job, now time.Time) *memberView {
	if j.needsTicket() || j.tries >= directTries {
		// A rejection would cost too much, or the job has had its direct tries. It waits in line.
		return nil
	}
	free := func(w *memberView) bool {
		return w.believedFree(now) && j.fits(w) && (j.Owned || !q.pausedLocked(w, now)) && q.demandLocked(w, now) == 0
	}
	if q.continuesRunLocked(now) && q.usableLocked(q.latest, now) && free(q.latest) {
		return q.latest
	}
	var best *memberView
	for _, w := range q.members {
		if q.usableLocked(w, now) && (best == nil || q.compareLocked(w, best) < 0) && free(w) {
			best = w
		}
	}
	return best
}

// beginLocked counts one more job as sent to w.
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

// assignWaitingLocked assigns up to n waiting jobs to w, and returns how many. With onCredit it stops at a job that needs a ticket.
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
			// A credit is void if another sender has joined the line. A job that was rejected therefore waits for a
			// reservation, or it could lose one round trip after another while later jobs take the reserved slots.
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
		if next != nil || j.feed == nil || j.entry == nil { // a Feed that is last gets the next slot too
			e = next
		}
	}
	if assigned > 0 {
		q.rank = q.s.tickLocked()
	}
	return assigned
}

// insertLocked makes j wait. A job that comes back keeps its rank.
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
		// The goroutine runs only while jobs wait.
		q.alarm = time.NewTimer(TicketLifetime)
		q.s.cfg.Go(q.watch)
	}
}

// removeLocked ends j's wait.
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

// whyWaitingLocked returns the reason that no member has got j.
func (q *Queue) whyWaitingLocked(j *Job, now time.Time) error {
	full, why := 0, q.empty
	for _, w := range q.members {
		switch {
		case !j.fits(w):
			// The job cannot go there, so the state of this member explains nothing.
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

// Finish records the result of an attempt.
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
		// Other senders get the reserved slot now, and not only when it lapses.
		q.s.releaseLocked(w, a.ticket, 1)
	}
	if q.waiting.Len() == 0 {
		return
	}
	if (r.Verdict == Answered || r.Verdict == Failed) && q.usableLocked(w, now) {
		// The room is a credit for the waiting jobs, which saves them the round trip of a ticket. The member
		// had not seen the jobs that are on their way. Since nobody knows which those are, all in flight count.
		credit := min(w.capacity-w.inFlight, q.shareLocked(w, now))
		q.assignWaitingLocked(w, credit, ticket{}, true, now)
	}
	q.scheduleLocked(now)
}
