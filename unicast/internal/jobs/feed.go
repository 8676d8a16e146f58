package jobs

import (
	"math"
	"time"
)

const (
	// maxPulled limits the jobs of one Feed that are in flight. Each uses a goroutine, unless it is stored.
	maxPulled = 1024

	// While replies arrive within quickAnswer, a Feed keeps at most maxQuick jobs in flight. That is enough to keep the
	// members busy, and more would only waste goroutines.
	quickAnswer = 20 * time.Millisecond
	maxQuick    = 128
	jobOverhead = 50 * time.Microsecond // how much each job in flight delays the replies to the others

	// avoidTime is how long a Feed waits for other members before it uses those in Job.Avoid.
	avoidTime = 30 * time.Second
)

// A Feed represents a backlog of jobs in a Queue, while the caller keeps the jobs themselves. The Feeds of one Queue
// take turns. A Feed waits indefinitely, even while the group has no members.
type Feed struct {
	q    *Queue
	pull func(Attempt)
	idle chan Attempt // passes attempts to idle workers; closed by Close

	pullBatch func() // replaces pull for stored jobs

	// Guarded by s.mu.
	job     Job // one queue entry that stands for all offered jobs that may be pulled now
	offered int
	pulled  int
	quick   int // consecutive quick replies
	closed  bool
	batch   []Attempt // attempts for stored jobs that await Take, oldest first

	finishing *worker // the worker that is currently in Finish, which gets the next job; otherwise nil
}

// A worker is a goroutine that calls a Feed's pull function.
type worker struct{ next Attempt }

// Feed returns an empty Feed that uses j as the template for its jobs. The Feed takes over the caller's reference to
// q.
//
// For each offered job, a worker goroutine calls pull once a member has been chosen. pull must call [Feed.Finish] and
// then return promptly, because Finish may assign the next job to the same goroutine.
func (q *Queue) Feed(j Job, pull func(Attempt)) *Feed {
	f := &Feed{q: q, pull: pull, idle: make(chan Attempt), job: j}
	f.job.feed = f
	return f
}

// BatchFeed is like Feed, but for stored jobs. Once members have been chosen for some jobs, a new goroutine calls pull,
// which must call [Feed.Take].
func (q *Queue) BatchFeed(j Job, pull func()) *Feed {
	f := q.Feed(j, nil)
	f.pullBatch = pull
	return f
}

// Offer adds n jobs of about size bytes each. A negative n withdraws jobs that have not been pulled. Offer returns
// the actual change in the number of jobs.
func (f *Feed) Offer(n, size int) int {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	n = max(n, -f.offered)
	if f.closed || n == 0 {
		return 0
	}
	f.offered += n
	f.job.Size = size
	f.updateLocked(time.Now())
	return n
}

// Take returns the attempts of a BatchFeed that have begun since the last call, oldest first. The caller must call
// Finish for each.
func (f *Feed) Take() []Attempt {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	batch := f.batch
	f.batch = nil
	return batch
}

func (f *Feed) Finish(a *Attempt, r *Result) {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	now := time.Now()
	f.pulled--
	if now.Sub(a.begun) >= quickAnswer+time.Duration(f.pulled)*jobOverhead {
		f.quick = 0
	} else if r.Verdict == Answered {
		f.quick++
	}
	f.finishing = a.worker
	f.q.finishLocked(a, r, now)
	f.updateLocked(now)
	f.finishing = nil
}

func (f *Feed) Why() error {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	return f.q.whyWaitingLocked(&f.job, time.Now())
}

// Close withdraws all jobs. It does not wait for calls to pull, some of which may still be about to start.
func (f *Feed) Close() {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	if f.closed {
		return
	}
	f.closed = true
	f.offered = 0
	f.updateLocked(time.Now())
	close(f.idle)
	f.q.Release()
}

func (f *Feed) dueLocked() int {
	most := maxPulled
	if f.quick >= maxQuick && f.pullBatch == nil {
		most = maxQuick
	}
	return min(f.offered, max(most-f.pulled, 0))
}

func (f *Feed) updateLocked(now time.Time) {
	q, j := f.q, &f.job
	if j.entry == nil {
		// The Feed is not waiting, so its new jobs may find a free member.
		f.startLocked(now)
		return
	}
	before := j.copies
	if f.dueLocked() == 0 {
		// The jobs were withdrawn, or the limit of jobs in flight is reached.
		q.removeLocked(j)
		q.scheduleLocked(now)
		return
	}
	j.copies = f.dueLocked()
	q.countLocked(j, j.copies-before)
	// New jobs need tickets only if the Queue had fewer jobs than members. Otherwise, it already waits on every member.
	if j.copies > before && before < len(q.members) {
		q.scheduleLocked(now)
	}
}

func (f *Feed) startLocked(now time.Time) {
	q, j := f.q, &f.job
	if f.dueLocked() == 0 {
		return
	}
	q.refreshLocked(now)
	j.avoidExpired = false
	_ = q.constrainLocked(j, now) // a Feed excludes no member, so this cannot fail
	for f.dueLocked() > 0 {
		w := q.findFreeLocked(j, now)
		if w == nil {
			j.number, j.copies, j.since = q.s.tickLocked(), f.dueLocked(), now
			q.insertLocked(j, now)
			q.scheduleLocked(now)
			return
		}
		f.handOverLocked(q.beginLocked(w, ticket{}, now))
	}
}

func (f *Feed) serveWaitingLocked(a Attempt, now time.Time) {
	q, j := f.q, &f.job
	f.handOverLocked(a)
	j.copies--
	q.countLocked(j, -1)
	if j.copies == 0 {
		q.removeLocked(j)
		return
	}
	j.number, j.since = q.s.tickLocked(), now
	q.waiting.MoveToBack(j.entry)
	if len(j.Avoid) > 0 {
		q.reconsiderLocked(j, now) // a member that was down may be back
	}
}

func (f *Feed) handOverLocked(a Attempt) {
	f.offered--
	f.pulled++
	if f.pullBatch != nil {
		if f.batch == nil {
			f.batch = make([]Attempt, 0, min(f.offered+1, math.MaxUint8))
			f.q.s.cfg.Go(f.pullBatch)
		}
		f.batch = append(f.batch, a)
		return
	}
	if f.finishing != nil {
		f.finishing.next = a
		f.finishing = nil
		return
	}
	select {
	case f.idle <- a:
	default:
		f.q.s.cfg.Go(func() { f.work(a) })
	}
}

func (f *Feed) work(a Attempt) {
	w := new(worker)
	for open := true; open; {
		a.worker, w.next = w, Attempt{}
		f.pull(a)
		if w.next.to != nil {
			// Finish has given this goroutine the next job.
			a = w.next
			continue
		}
		select {
		case a, open = <-f.idle:
		case <-f.q.s.cfg.Done:
			return
		}
	}
}
