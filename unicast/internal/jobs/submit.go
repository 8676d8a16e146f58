package jobs

import (
	"time"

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
	j.number, j.copies = q.s.tickLocked(), 1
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
		q.failLocked(j, wiring.Interrupted(q.whyWaitingLocked(j, now), cause))
	}
	q.scheduleLocked(now)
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
