package broadcast

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	maxQueued      = 16384   // in messages; large because several senders may burst at the same time
	maxQueuedBytes = 8 << 20 // bytes of bodies and topics; raised if Config.MaxMessage is large
	maxWaiting     = 256     // reliable messages that may wait for space

	parts = 4 // 1/parts of each limit is reserved for senders that use less than that
)

func share(most int) int { return (most + parts - 1) / parts }

var (
	errFull        = errors.New("the queue is full")
	errQueueClosed = errors.New("queue closed")
)

// A job is a received message that is waiting for the handler.
type job struct {
	msg Message
	ctx context.Context // done when the sender stops waiting; nil if the sender does not wait
	out *outcome        // receives the result; nil for a best-effort message

	missed int // if not 0, the job is no message, but a notice of this many missed ones

	number int // position in the order of admission
}

func (j *job) size() int { return len(j.msg.Topic) + len(j.msg.Body) }

type load struct{ items, bytes int }

func (l *load) add(j *job)    { l.items++; l.bytes += j.size() }
func (l *load) remove(j *job) { l.items--; l.bytes -= j.size() }

// An empty load accepts a job of any size.
func (l load) fits(j *job, items, bytes int) bool {
	return l.items == 0 || l.items < items && l.bytes+j.size() <= bytes
}

// queue passes received messages to the single worker in order of arrival. It is limited in both messages and bytes.
// When it is full, offer fails, and up to maxWaiting calls of put wait for space. A quarter of each limit is reserved
// for senders that use at most a quarter, so that one sender cannot starve the others.
type queue struct {
	maxItems, maxBytes, maxWaiting int

	mu       sync.Mutex
	nonEmpty sync.Cond
	items    []*job
	all      load            // total load of items
	from     map[string]load // load of items, by sender
	waiting  []*waiter       // in order of arrival
	missed   int             // broadcasts that were missed since the worker last took a notice
	closed   bool

	admitted, finished int // total numbers of jobs
	flushes            []*flush
	progress           await.Notifier
}

// A flush counts the unfinished jobs whose number is at most last. Jobs may finish in any order.
type flush struct{ last, left int }

type waiter struct {
	job      *job
	admitted bool
	ready    chan struct{} // closed when the job is admitted or the queue is closed
}

func newQueue(items, bytes, waiting int) *queue {
	q := &queue{maxItems: items, maxBytes: bytes, maxWaiting: waiting, from: make(map[string]load)}
	q.nonEmpty.L = &q.mu
	return q
}

func (q *queue) offer(j *job) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return errQueueClosed
	}
	if w := q.joinLocked(j); !w.admitted {
		q.leaveLocked(w)
		return errFull
	}
	return nil
}

func (q *queue) put(ctx context.Context, j *job) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return errQueueClosed
	}
	w := q.joinLocked(j)
	if !w.admitted && !q.crowdedLocked(j.msg.From) {
		q.mu.Unlock()
		select {
		case <-w.ready:
		case <-ctx.Done():
		}
		q.mu.Lock()
	}
	switch {
	case w.admitted: // if ctx is also done, the worker rejects the job
		return nil
	case q.closed:
		return errQueueClosed
	}
	q.leaveLocked(w)
	return errFull
}

func (q *queue) joinLocked(j *job) *waiter {
	w := &waiter{job: j, ready: make(chan struct{})}
	q.waiting = append(q.waiting, w)
	q.admitLocked()
	return w
}

// crowdedLocked reports whether the waiting list is over its limit. A sender that exceeds its share may not use the
// reserved part.
func (q *queue) crowdedLocked(sender string) bool {
	n := 0
	for _, w := range q.waiting {
		if w.job.msg.From == sender {
			n++
		}
	}
	own := share(q.maxWaiting)
	return len(q.waiting) > q.maxWaiting || n > own && len(q.waiting) > q.maxWaiting-own
}

func (q *queue) leaveLocked(w *waiter) {
	i := slices.Index(q.waiting, w)
	q.waiting = slices.Delete(q.waiting, i, i+1)
	q.admitLocked() // the jobs behind w may be small enough to fit
}

// admitLocked admits the waiting jobs that fit, in order of arrival. A job that would fit only into the share reserved
// for other senders is skipped, along with the later jobs from its sender.
func (q *queue) admitLocked() {
	items, bytes := share(q.maxItems), share(q.maxBytes)
	held := make(map[string]bool)
	for i := 0; i < len(q.waiting); {
		w := q.waiting[i]
		sender := w.job.msg.From
		own := q.from[sender]
		if held[sender] || !own.fits(w.job, items, bytes) && !q.all.fits(w.job, q.maxItems-items, q.maxBytes-bytes) {
			held[sender] = true
			i++
			continue
		}
		if !q.all.fits(w.job, q.maxItems, q.maxBytes) {
			return
		}
		q.waiting = slices.Delete(q.waiting, i, i+1)
		q.admitted++
		w.job.number = q.admitted
		q.items = append(q.items, w.job)
		q.all.add(w.job)
		own.add(w.job)
		q.from[sender] = own
		q.nonEmpty.Signal()
		w.admitted = true
		close(w.ready)
	}
}

func (q *queue) noteMissed(count int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.missed += count
	q.nonEmpty.Signal()
}

func (q *queue) take() (*job, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.items) == 0 && q.missed == 0 && !q.closed {
		q.nonEmpty.Wait()
	}
	if q.closed {
		return nil, false
	}
	if q.missed > 0 {
		notice := &job{missed: q.missed}
		q.missed = 0
		return notice, true
	}
	j := q.items[0]
	q.items[0] = nil
	q.items = q.items[1:]
	q.all.remove(j)
	own := q.from[j.msg.From]
	own.remove(j)
	if q.from[j.msg.From] = own; own.items == 0 {
		delete(q.from, j.msg.From)
	}
	q.admitLocked()
	return j, true
}

func (q *queue) finish(j *job) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.finished++
	for _, f := range q.flushes {
		if j.number <= f.last {
			f.left--
		}
	}
	q.progress.Notify()
}

// flush waits until all jobs admitted so far have finished, and returns the number that have not.
func (q *queue) flush(ctx context.Context) (left int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	f := &flush{last: q.admitted, left: q.admitted - q.finished}
	q.flushes = append(q.flushes, f)
	q.progress.Await(&q.mu, ctx.Done(), nil, func() bool { return f.left == 0 || q.closed })
	q.flushes = slices.DeleteFunc(q.flushes, func(other *flush) bool { return other == f })
	return f.left
}

func (q *queue) close() []*job {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	left := q.items
	q.items, q.all = nil, load{}
	for _, w := range q.waiting {
		close(w.ready)
	}
	q.waiting = nil
	q.nonEmpty.Broadcast()
	q.progress.Notify()
	return left
}

func (q *queue) load() (items, bytes, waiting int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.all.items, q.all.bytes, len(q.waiting)
}
