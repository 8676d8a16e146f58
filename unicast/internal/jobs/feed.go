package jobs

import "time"

const (
	// maxPulled is how many jobs of one Feed are at members at once. Each has a goroutine.
	maxPulled = 1024

	// While answers come within quickAnswer, maxQuick jobs keep the members busy. More would only cost goroutines.
	quickAnswer = 20 * time.Millisecond
	maxQuick    = 128
	jobOverhead = 50 * time.Microsecond // by which each job in flight delays the answers to the others

	// avoidTime is how long a Feed waits for other members before it takes the ones that it avoids.
	avoidTime = 30 * time.Second
)

// Feed stands in a Queue for a backlog of jobs, which their owner keeps. The Feeds of one Queue take turns.
// A Feed waits for as long as it takes, also while the group has no members.
type Feed struct {
	q    *Queue
	pull func(Attempt)
	idle chan Attempt // to the goroutines that have finished a job; closed by Close

	// Guarded by s.mu.
	job     Job // stands for those of the offered jobs that maxPulled allows
	offered int
	pulled  int
	quick   int // answers in a row
	closed  bool
	unbound []Attempt // of stored jobs, oldest first; see Bind

	finishing *worker // that is in Finish, and takes the first job that is pulled meanwhile
}

// worker is a goroutine of a Feed.
type worker struct{ next Attempt }

// Feed returns an empty Feed whose jobs are like j. It takes over the caller's use of q.
//
// pull is called in a goroutine of the Feed for each offered job, when a member is chosen for it. It calls
// [Feed.Finish] and then returns soon, since that goroutine may have been given the next job.
func (q *Queue) Feed(j Job, pull func(Attempt)) *Feed {
	f := &Feed{q: q, pull: pull, idle: make(chan Attempt), job: j}
	f.job.feed = f
	return f
}

// Offer adds n jobs of about size bytes each. A negative n takes back jobs that are not pulled yet.
// Offer returns the change that it made.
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

// Bind must be called once for each attempt that pull gets, before any other use. The goroutines of pull pass each
// other, so for stored jobs it replaces a by the oldest attempt that has no job yet.
func (f *Feed) Bind(a *Attempt) {
	if !f.q.key.Stored {
		return
	}
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	oldest := f.unbound[0]
	f.unbound = f.unbound[1:]
	oldest.worker = a.worker
	*a = oldest
}

// Finish records the result of a pulled job's attempt.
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

// Why returns the reason that the offered jobs wait.
func (f *Feed) Why() error {
	f.q.s.mu.Lock()
	defer f.q.s.mu.Unlock()
	return f.q.whyWaitingLocked(&f.job, time.Now())
}

// Close takes back all jobs. It does not wait for the calls of pull, of which some may be about to begin.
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

// dueLocked returns how many jobs may be pulled now.
func (f *Feed) dueLocked() int {
	most := maxPulled
	if f.quick >= maxQuick {
		most = maxQuick
	}
	return min(f.offered, max(most-f.pulled, 0))
}

// updateLocked makes the Feed's entry in the queue stand for the jobs that are due.
func (f *Feed) updateLocked(now time.Time) {
	q, j := f.q, &f.job
	if j.entry == nil {
		// No job of the Feed waits, so the new ones may find a free member.
		f.startLocked(now)
		return
	}
	before := j.copies
	if f.dueLocked() == 0 {
		// The jobs were taken back, or as many are at members as may be.
		q.removeLocked(j)
		q.scheduleLocked(now)
		return
	}
	j.copies = f.dueLocked()
	q.countLocked(j, j.copies-before)
	if j.copies > before && before < len(q.members) { // with more, it stands in every line already
		q.scheduleLocked(now)
	}
}

// startLocked sends jobs to the members that are believed free, and makes the others wait.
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
			// One entry in the queue stands for all remaining jobs.
			j.number, j.copies, j.since = q.s.tickLocked(), f.dueLocked(), now
			q.insertLocked(j, now)
			q.scheduleLocked(now)
			return
		}
		f.handOverLocked(q.beginLocked(w, ticket{}, now))
	}
}

// serveWaitingLocked pulls a job of a Feed that waits, and moves the Feed behind the other waiting jobs.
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

// handOverLocked has pull called. It prefers the goroutine that is running anyway, and then one whose stack has grown already.
func (f *Feed) handOverLocked(a Attempt) {
	f.offered--
	f.pulled++
	if f.q.key.Stored {
		f.unbound = append(f.unbound, a)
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

// work pulls jobs until the Feed or the mailbox is closed.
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
