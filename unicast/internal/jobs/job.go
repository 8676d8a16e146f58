package jobs

import (
	"container/list"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// LargeJob is the size in bytes above which a job is only sent for a reserved slot, since a rejection would waste much.
const LargeJob = 64 << 10

// Job is one call to a group. Its caller sets the exported fields before the first [Queue.Next].
type Job struct {
	OwnerKey string // with Owned, the job goes to the member that this key belongs to
	Owned    bool
	FailOver bool          // with Owned, the job goes to the key's next owner while the first refuses connections
	Size     int           // in bytes
	Costly   bool          // an attempt is expensive whatever the size, so it needs a reserved slot
	Grace    time.Duration // how long it waits when the last member has gone
	Avoid    []string      // members that get it only if no other can
	Deadline time.Time     // at which its caller gives up; zero if the job must not be shed

	// Attempt is set by Next.
	Attempt Attempt

	number       uint64 // its rank among the waiting jobs
	arrived      time.Time
	copies       int // the jobs that it stands for: one, or those of its feed
	feed         *Feed
	tries        int
	avoiding     bool     // Avoid is in force
	avoidExpired bool     // it has waited too long for the other members
	excluded     []string // members that must not get it again
	rejection    error    // why the last of them was excluded

	entry *list.Element // nil: it does not wait
	owner *memberView
	since time.Time
	wait  *overload.Wait
	ready chan struct{} // closed when Attempt or err is set
	err   error

	listener interface{ Ready() } // stands for ready; see Submit
}

// Attempt is a job's assignment to a member.
type Attempt struct {
	Route
	to      *memberView
	ticket  ticket
	begun   time.Time
	worker  *worker // that runs it, if a Feed has pulled it
	isTrial bool    // it tests whether a hung member has recovered

	rule   *overload.Rule // nil if the job must not be shed
	wait   *overload.Wait // nil if it has not waited
	waited time.Duration  // from the start of the call until begun
}

// Member returns the name of the member.
func (a *Attempt) Member() string { return a.to.Name }

// Ticket returns the number under which the member has reserved a slot, or 0.
func (a *Attempt) Ticket() uint32 { return a.ticket.number }

// Position returns which of its ticket's jobs this is, from 1, or 0 if it has no ticket.
func (a *Attempt) Position() uint8 {
	if a.ticket.number == 0 {
		return 0
	}
	return a.ticket.assigned
}

// Age returns the time since the member was chosen.
func (a *Attempt) Age() time.Duration { return time.Since(a.begun) }

// isCall reports whether the job is a user's send or request, whose caller waits for the result.
func (a *Attempt) isCall() bool { return a.rule != nil }

// reportServiceTime tells the job's overload rule how long the handler took, or that the job was lost.
func (a *Attempt) reportServiceTime(v Verdict, now time.Time) {
	switch {
	case v == TimedOut:
		a.wait.Finish(now)
	case v == Shed:
		a.wait.ShedElsewhere(now)
	case a.isCall() && (v == Answered || v == Failed) && a.rule.WantsSample():
		a.rule.Observe("", a.begun, now.Sub(a.begun))
	}
}

// Exclude keeps j from a member that would reject it again. When no member is left, Next returns rejection.
func (j *Job) Exclude(member string, rejection error) {
	j.excluded = append(j.excluded, member)
	j.rejection = rejection
}

// Discount keeps the last attempt from counting as one of the job's direct tries.
func (j *Job) Discount() { j.tries-- }

func (j *Job) needsTicket() bool { return j.Costly || j.Size > LargeJob }

// fits reports whether w may get j.
func (j *Job) fits(w *memberView) bool {
	switch {
	case j.Owned && j.owner != w:
		return false
	case j.avoiding && slices.Contains(j.Avoid, w.Name):
		return false
	}
	return !slices.Contains(j.excluded, w.Name)
}

// ruleIn returns the rule for j's wait. Each owner has its own, so that one busy owner does not affect other keys.
func (j *Job) ruleIn(q *Queue) *overload.Rule {
	if j.owner != nil {
		return &j.owner.rule
	}
	return &q.rule
}

func (j *Job) assign(a Attempt) {
	j.tries++
	if !j.Deadline.IsZero() {
		a.rule, a.wait, a.waited = j.ruleIn(a.to.queue), j.wait, a.begun.Sub(j.arrived)
	}
	j.Attempt, j.wait = a, nil
}

// WaitFunc returns the context for a wait. Most jobs never wait, and a context would cost them an allocation.
type WaitFunc func() (context.Context, context.CancelFunc)

// Next sets j.Attempt, at once if a member is believed free. Finish must follow unless Next fails.
func (q *Queue) Next(j *Job, wait WaitFunc) error {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	now := time.Now()
	q.refreshLocked(now)
	first := j.number == 0
	if first {
		j.number, j.copies, j.arrived = q.s.tickLocked(), 1, now
	}
	if first && q.partial {
		// The Directory fetches on demand, and does not know all members yet.
		q.fetchMembersLocked(wait)
		now = time.Now()
	}
	if j.Owned && len(q.overdue) > 0 {
		// A node that has not said whether it is a member could own the key.
		if err := q.awaitOwnerLocked(j.OwnerKey, wait); err != nil {
			return err
		}
		now = time.Now()
	}
	if first && q.empty != nil {
		return q.empty // only a job that has seen members waits for their return
	}
	if err := q.constrainLocked(j, now); err != nil {
		return err
	}
	if w := q.findFreeLocked(j, now); w != nil {
		j.assign(q.beginLocked(w, ticket{}, now))
		return nil
	}
	waiter := *j // so that j needs no allocation unless it waits
	q.awaitLocked(&waiter, wait, now)
	*j = waiter
	return j.err
}

// fetchMembersLocked waits for the members that the Directory is fetching. It releases s.mu meanwhile.
func (q *Queue) fetchMembersLocked(wait WaitFunc) {
	q.s.mu.Unlock()
	ctx, stop := wait()
	q.s.cfg.Host.FetchMembers(ctx, q.key.Group)
	stop()
	q.s.mu.Lock()
	q.changed = nil
	q.refreshLocked(time.Now())
}

// awaitOwnerLocked waits until no overdue node could own key. It releases s.mu meanwhile.
func (q *Queue) awaitOwnerLocked(key string, wait WaitFunc) error {
	ctx, stop := wait()
	defer stop()
	for len(q.members) > 0 {
		ownerErr := SuspectOwnerError(q.ownerOfLocked(key).Name, q.overdue, key)
		switch {
		case ownerErr == nil:
			return nil
		case q.s.closed():
			return peer.ErrClosed
		case ctx.Err() != nil:
			return wiring.Interrupted(ownerErr, await.Cause(ctx))
		}
		q.sleepLocked(ctx, q.changed)
		q.refreshLocked(time.Now())
	}
	return nil
}

// awaitLocked makes j wait until it is assigned or has failed. It releases s.mu meanwhile.
func (q *Queue) awaitLocked(j *Job, wait WaitFunc, now time.Time) {
	ctx, stop := wait()
	defer stop()
	j.ready = make(chan struct{})
	q.insertLocked(j, now)
	q.scheduleLocked(now)
	q.sleepLocked(ctx, j.ready)
	if j.entry == nil {
		// The job has got a member or an error, even if ctx ended at the same moment.
		return
	}
	if ctx.Err() == nil {
		// The mailbox has closed.
		q.giveUpLocked(j, nil)
	} else {
		q.giveUpLocked(j, await.Cause(ctx))
	}
}

// sleepLocked releases s.mu until event is closed, ctx ends or the mailbox closes.
func (q *Queue) sleepLocked(ctx context.Context, event <-chan struct{}) {
	q.s.mu.Unlock()
	defer q.s.mu.Lock()
	select {
	case <-event:
	case <-ctx.Done():
	case <-q.s.cfg.Done:
	}
}
