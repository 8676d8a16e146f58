package unicast

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	directTries = 2    // members that a job is sent to before it waits
	keptQueues  = 1024 // unused queues are dropped when there are this many
)

// queueKey is what jobs have in common that a member treats alike.
type queueKey struct {
	group, topic, reserved string
	kind                   codec.Kind
	unlisted               bool // see Job.Members
}

// jobQueue is a sender's state for one queueKey: its view of the members, and the jobs that wait.
// Each job's caller sends it. While jobs wait, the goroutine watch follows time and membership.
type jobQueue struct {
	queueKey
	g     *groups
	calls atomic.Int64 // that use it

	mu      sync.Mutex
	news    <-chan struct{} // closed when members may be out of date
	names   []string        // see Job.Members
	namesOf uint64          // their Job.Revision
	members []*member
	empty   error            // why there are none
	emptied time.Time        // since when
	partial bool             // the Directory is fetching services that may add members
	overdue map[string]error // see groups.overdue

	jobs       uint64        // counts them
	turns      uint64        // counts attempts
	typical    time.Duration // moving median of the time to a successful answer
	answeredAt time.Time     // of the last one
	latest     *member       // that got the last job; nil if it has gone
	run        uint64        // jobs that it got in a row

	waiting list.List   // of *job, oldest first
	shared  int         // waiting jobs without an owner
	alarm   *time.Timer // wakes watch; nil while that does not run
	alarmAt time.Time   // zero: it is not set
}

// job is one call to a group. The queue's mutex guards it while it waits.
type job struct {
	number uint64
	key    string // see Owner
	owned  bool
	asks   bool          // an attempt is expensive, so it needs a reserved slot
	grace  time.Duration // how long it waits when the last member has gone
	tries  int

	avoid    []string
	excluded []string // members that must not get it again
	last     *Error   // why the last of them was excluded

	entry *list.Element
	owner *member
	since time.Time
	ready chan struct{} // closed when attempt or failure is set

	attempt attempt
	failure *Error
}

// attempt is a job's assignment to a member.
type attempt struct {
	to     *member
	ticket uint32
	begun  time.Time
	route
}

// queue returns the queue for key. The caller decrements its calls when done.
func (g *groups) queue(key queueKey) *jobQueue {
	g.mu.Lock()
	defer g.mu.Unlock()
	q := g.queues[key]
	if q == nil {
		if len(g.queues) >= g.sweepAt {
			maps.DeleteFunc(g.queues, func(_ queueKey, q *jobQueue) bool { return q.calls.Load() == 0 })
			g.sweepAt = max(keptQueues, 2*len(g.queues))
		}
		q = &jobQueue{queueKey: key, g: g}
		g.queues[key] = q
	}
	q.calls.Add(1)
	return q
}

// refresh brings the members up to date. q.mu is held.
func (q *jobQueue) refresh(now time.Time) {
	select {
	case <-q.news:
	default:
		if q.news != nil {
			return
		}
	}
	if q.g.dir != nil {
		q.news = q.g.dir.GroupsChanged()
	}
	gone := make(map[string]*member, len(q.members))
	for _, w := range q.members {
		gone[w.name] = w
		q.emptied = now
	}
	q.members, q.empty = q.g.list(q.group, q.names)
	if q.partial = errors.Is(q.empty, await.ErrNotFetched); len(q.members) > 0 {
		q.empty = nil
	}
	q.overdue = nil
	if len(q.names) == 0 {
		q.overdue = q.g.overdue(q.group)
	}
	changed := false
	for i, w := range q.members {
		if known := gone[w.name]; known != nil && known.instance == w.instance {
			q.members[i] = known
			delete(gone, w.name)
		} else {
			changed = true
		}
	}
	for _, w := range gone {
		q.leaveLine(w)
	}
	if changed || len(gone) > 0 {
		q.latest = nil
		q.recount(now)
	}
}

// recount decides anew where the waiting jobs may go. q.mu is held.
func (q *jobQueue) recount(now time.Time) {
	q.shared = 0
	for _, w := range q.members {
		w.pinned, w.barred = 0, 0
	}
	for j := range q.each {
		failure := q.constrain(j, now)
		q.count(j, +1)
		if failure != nil {
			q.fail(j, failure)
		}
	}
	q.setAlarm(now, now)
}

// each yields the waiting jobs, oldest first. The yielded job may be removed.
func (q *jobQueue) each(yield func(*job) bool) {
	for e := q.waiting.Front(); e != nil; {
		j := e.Value.(*job)
		if e = e.Next(); !yield(j) {
			return
		}
	}
}

// constrain finds j's owner, and gives up its wish to avoid members if it must.
// It returns the job's failure if there are members and none may get it.
func (q *jobQueue) constrain(j *job, now time.Time) *Error {
	if j.owned {
		j.owner = ownerAmong(q.members, j.key)
	}
	if j.avoid != nil && !slices.ContainsFunc(q.members, func(w *member) bool { return j.fits(w) && !w.down && !q.paused(w, now) }) {
		j.avoid = nil
	}
	if j.last == nil || len(q.members) == 0 || slices.ContainsFunc(q.members, j.fits) {
		return nil
	}
	return j.last
}

// reviewAvoided lets waiting jobs go to the members that they avoid, once all others are down or paused.
func (q *jobQueue) reviewAvoided(now time.Time) {
	if !slices.ContainsFunc(q.members, func(w *member) bool { return w.barred > 0 }) ||
		!slices.ContainsFunc(q.members, func(w *member) bool { return w.down || q.paused(w, now) }) {
		return
	}
	for j := range q.each {
		if j.avoid != nil {
			q.count(j, -1)
			_ = q.constrain(j, now) // it cannot fail, since the members are the same
			q.count(j, +1)
		}
	}
}

// fits reports whether w may get j.
func (j *job) fits(w *member) bool {
	return (!j.owned || j.owner == w) && !slices.Contains(j.excluded, w.name) && !slices.Contains(j.avoid, w.name)
}

// count adds a waiting job to the members' demand, or subtracts it.
func (q *jobQueue) count(j *job, n int) {
	if j.owned {
		if j.owner != nil {
			j.owner.pinned += n
		}
		return
	}
	q.shared += n
	if len(j.excluded)+len(j.avoid) == 0 {
		return
	}
	for _, w := range q.members {
		if !j.fits(w) {
			w.barred += n
		}
	}
}

// demand returns how many of the waiting jobs w may get.
func (q *jobQueue) demand(w *member, now time.Time) int {
	if q.paused(w, now) {
		return w.pinned
	}
	return w.pinned + q.shared - w.barred
}

// next sets j.attempt, at once if a member is believed free. finish must follow unless it fails.
func (q *jobQueue) next(c *call, j *job, spec *Job) *Error {
	now := time.Now()
	q.mu.Lock()
	first := j.number == 0
	if first {
		q.jobs++
		j.number = q.jobs
		q.setNames(spec)
	}
	if q.refresh(now); first && q.partial {
		q.mu.Unlock()
		ctx, stop := c.waiting()
		_, _ = q.g.awaitList(ctx, q.group) // refresh takes the result
		stop()
		q.mu.Lock()
		now, q.news = time.Now(), nil
		q.refresh(now)
	}
	if j.owned && len(q.overdue) > 0 {
		if err := q.awaitOwner(c, j.key); err != nil {
			q.mu.Unlock()
			return notDelivered("", err)
		}
		now = time.Now()
	}
	failure := q.constrain(j, now)
	if first && q.empty != nil {
		failure = notDelivered("", q.empty)
	}
	if failure != nil || q.assignFree(j, now) {
		q.mu.Unlock()
		return failure
	}
	waiter := *j // so that j needs no allocation unless it waits
	q.insert(&waiter, now)
	q.schedule(now)
	q.mu.Unlock()
	failure = q.await(c, &waiter)
	*j = waiter
	return failure
}

// awaitOwner waits until no overdue node could own key. q.mu is held, and released while it waits.
func (q *jobQueue) awaitOwner(c *call, key string) error {
	ctx, stop := c.waiting()
	defer stop()
	for {
		doubt := ownerInDoubt(q.members, q.overdue, key)
		switch {
		case doubt == nil:
			return nil
		case q.g.m.ctx.Err() != nil:
			return ErrClosed
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", doubt, await.Cause(ctx))
		}
		news := q.news
		q.mu.Unlock()
		select {
		case <-news:
		case <-ctx.Done():
		case <-q.g.m.ctx.Done():
		}
		q.mu.Lock()
		q.refresh(time.Now())
	}
}

// assignFree assigns j to the best member that is believed free and has no older job waiting for it.
func (q *jobQueue) assignFree(j *job, now time.Time) bool {
	if j.asks || j.tries >= directTries {
		return false
	}
	free := func(w *member) bool {
		return w.believedFree(now) && j.fits(w) && (j.owned || !q.paused(w, now)) && q.demand(w, now) == 0
	}
	if q.continuesRun(now) && q.usable(q.latest, now) && free(q.latest) {
		q.assign(j, q.latest, 0, now)
		return true
	}
	var best *member
	for _, w := range q.members {
		if q.usable(w, now) && (best == nil || q.compare(w, best) < 0) && free(w) {
			best = w
		}
	}
	if best != nil {
		q.assign(j, best, 0, now)
	}
	return best != nil
}

func (q *jobQueue) assign(j *job, w *member, ticket uint32, now time.Time) {
	if q.latest != w {
		q.latest, q.run = w, 0
	}
	q.run++
	q.turns++
	w.turn = q.turns
	w.inFlight++
	w.room--
	j.tries++
	j.attempt = attempt{w, ticket, now, w.route}
}

// assignWaiting assigns up to n waiting jobs to w, and returns how many.
func (q *jobQueue) assignWaiting(w *member, n int, ticket uint32, now time.Time) (assigned int) {
	n = min(n, q.demand(w, now))
	paused := q.paused(w, now)
	for j := range q.each {
		if assigned >= n {
			break
		}
		if j.fits(w) && (j.owned || !paused) {
			q.assign(j, w, ticket, now)
			q.remove(j)
			assigned++
		}
	}
	return assigned
}

// insert makes j wait. A job that comes back keeps its rank.
func (q *jobQueue) insert(j *job, now time.Time) {
	j.ready = make(chan struct{})
	if j.since.IsZero() {
		j.since = now
	}
	before := q.waiting.Back()
	for before != nil && before.Value.(*job).number > j.number {
		before = before.Prev()
	}
	if before == nil {
		j.entry = q.waiting.PushFront(j)
	} else {
		j.entry = q.waiting.InsertAfter(j, before)
	}
	q.count(j, +1)
	if q.alarm == nil {
		q.alarm = time.NewTimer(lineTime)
		q.g.m.crew.Start(q.watch)
	}
}

// remove ends j's wait. The caller must not use j afterwards.
func (q *jobQueue) remove(j *job) {
	q.count(j, -1)
	q.waiting.Remove(j.entry)
	j.entry = nil
	close(j.ready)
}

func (q *jobQueue) fail(j *job, failure *Error) {
	j.failure = failure
	q.remove(j)
}

// await waits until j is assigned, or has failed.
func (q *jobQueue) await(c *call, j *job) *Error {
	ctx, stop := c.waiting()
	defer stop()
	select {
	case <-j.ready:
		return j.failure
	case <-ctx.Done():
	case <-q.g.m.ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if j.entry != nil {
		q.fail(j, notDelivered("", q.whyWaiting(ctx, j)))
		q.schedule(time.Now())
	}
	return j.failure
}

// whyWaiting returns the cause for a job whose wait was ended by ctx or by Close.
func (q *jobQueue) whyWaiting(ctx context.Context, j *job) error {
	if ctx.Err() == nil {
		return ErrClosed
	}
	full, why := 0, q.empty
	for _, w := range q.members {
		switch {
		case !j.fits(w):
		case q.paused(w, time.Now()) && !j.owned:
			why = fmt.Errorf("%s is paused because its handler keeps failing", w.name)
		case w.trouble == nil || w.trouble == ErrBusy:
			full++
		default:
			why = fmt.Errorf("%s: %w", w.name, w.trouble)
		}
	}
	switch {
	case full > 0 && j.owned:
		why = fmt.Errorf("%w: the key's owner %s has no free slot", ErrBusy, j.owner.name)
	case why == nil:
		why = fmt.Errorf("%w: no free slot at %d of %d members", ErrBusy, full, len(q.members))
	case full > 0:
		why = fmt.Errorf("%w: no free slot at %d of %d members; %v", ErrBusy, full, len(q.members), why)
	}
	return fmt.Errorf("%w: %w", why, await.Cause(ctx))
}

// finish records the result of j's attempt.
func (q *jobQueue) finish(j *job, r *result) {
	now, w := time.Now(), j.attempt.to
	q.mu.Lock()
	defer q.mu.Unlock()
	w.inFlight--
	if !r.unsent {
		q.learn(&j.attempt, r, now)
	}
	if r.failure != nil && r.failure.Outcome == NotDelivered || r.keyed {
		q.release(w, j.attempt.ticket, 1) // the member may have answered without using the slot
	}
	if q.waiting.Len() > 0 {
		q.schedule(now)
	}
}

// isFinal reports whether a member would reject the same message again.
func isFinal(failure *Error, member string) bool {
	return errors.Is(failure, ErrNoListener) || errors.Is(failure, ErrForbidden) ||
		errors.Is(failure, ErrNotUnderstood) || isDistrust(failure, member)
}
