package jobs

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Submit is a non-blocking version of a job's first call to Next. The job must have no owner. If the member list is
// empty or incomplete, Submit has no effect and ok is false.
//
// If the job has to wait, ready is called once, when j.Attempt or j.Err is set. It runs with the Sender's lock held
// and must not block. j must not be reused until Finish or Refusal has returned.
func (q *Queue) Submit(j *Job, ready interface{ Ready() }) (waits, ok bool) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	now := time.Now()
	q.refreshLocked(now)
	if q.partial || q.empty != nil {
		return false, false
	}
	j.number, j.copies, j.arrived = q.s.tickLocked(), 1, now
	if w := q.findFreeLocked(j, now); w != nil {
		j.assign(q.beginLocked(w, ticket{}, now))
		return false, true
	}
	j.listener = ready
	q.insertLocked(j, now)
	q.scheduleLocked(now)
	return true, true
}

// Withdraw fails a submitted job if it is still waiting. cause is the reason, or nil if the Messenger was closed.
func (q *Queue) Withdraw(j *Job, cause error) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if j.entry != nil {
		q.giveUpLocked(j, cause)
	}
}

func (q *Queue) giveUpLocked(j *Job, cause error) {
	now := time.Now()
	if cause == nil {
		q.failLocked(j, peer.ErrClosed)
	} else {
		q.interruptLocked(j, cause, now)
	}
	q.scheduleLocked(now)
}

// interruptLocked fails a waiting job with an error that explains why it was waiting. The job counts as shed only if
// the members are busy.
func (q *Queue) interruptLocked(j *Job, cause error, now time.Time) {
	why := q.whyWaitingLocked(j, now)
	if errors.Is(why, peer.ErrBusy) {
		cause = j.wait.Leave(cause)
	}
	q.failLocked(j, wiring.Interrupted(why, cause))
}

// shed is called when a job has waited too long. It checks wait first, because j may already have been reused for
// another call.
func (q *Queue) shed(j *Job, wait *overload.Wait) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if !wait.IsWaiting() {
		return
	}
	if errors.Is(q.whyWaitingLocked(j, time.Now()), peer.ErrBusy) {
		q.giveUpLocked(j, overload.ErrShed)
	} else {
		wait.Cancel() // shedding would not help another job, so keep waiting until the deadline
	}
}

// Err returns the error of a submitted job that has stopped waiting, or nil if it was assigned to a member.
func (j *Job) Err() error { return j.err }

// Refusal is like j.Err, but also guarantees that q does not access j again until the next call to Next.
func (q *Queue) Refusal(j *Job) error {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	j.listener = nil
	return j.err
}
