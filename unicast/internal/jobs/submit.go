package jobs

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Submit is the first Next of a job without an owner, for which no goroutine waits. ok is false, and nothing was
// done, if the members are not all known or there are none.
//
// If the job waits, ready is called once, when j.Attempt or j.Err is set. It runs under the Sender's lock and must
// not block. Before the memory of j is used again, Finish or Refusal must have returned.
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

// Withdraw fails a submitted job if it still waits. cause is that of its context, or nil if the mailbox has closed.
func (q *Queue) Withdraw(j *Job, cause error) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if j.entry != nil {
		q.giveUpLocked(j, cause)
	}
}

// giveUpLocked fails a job that waits. cause is as for Withdraw.
func (q *Queue) giveUpLocked(j *Job, cause error) {
	now := time.Now()
	if cause == nil {
		q.failLocked(j, peer.ErrClosed)
	} else {
		q.interruptLocked(j, cause, now)
	}
	q.scheduleLocked(now)
}

// interruptLocked fails a waiting job with the reason for its wait. It counts as shed only if members are busy.
func (q *Queue) interruptLocked(j *Job, cause error, now time.Time) {
	why := q.whyWaitingLocked(j, now)
	if errors.Is(why, peer.ErrBusy) {
		cause = j.wait.Leave(cause)
	}
	q.failLocked(j, wiring.Interrupted(why, cause))
}

// shed fails a job at the cutoff of its wait. If the wait is over, j may already belong to another call.
func (q *Queue) shed(j *Job, wait *overload.Wait) {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if !wait.IsWaiting() {
		return
	}
	if errors.Is(q.whyWaitingLocked(j, time.Now()), peer.ErrBusy) {
		q.giveUpLocked(j, overload.ErrShed)
	} else {
		wait.Cancel() // no other job could use its turn, so it waits for a member until its deadline
	}
}

// Err returns why a submitted job, which waits no longer, has no member, or nil.
func (j *Job) Err() error { return j.err }

// Refusal is j.Err, after which q does not use j until its next Next.
func (q *Queue) Refusal(j *Job) error {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	j.listener = nil
	return j.err
}
