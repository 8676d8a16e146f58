package broadcast

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	maxQueued      = 16384   // messages; several senders may each send a burst of best-effort messages
	maxQueuedBytes = 8 << 20 // bytes of bodies and topics; more when messages may be larger
	maxWaiting     = 256     // reliable messages that wait for room

	parts = 4 // of each of these the last part is for senders that have no more than a part
)

// share is the part of most that nobody can take from a sender.
func share(most int) int { return (most + parts - 1) / parts }

var (
	errFull        = errors.New("the queue is full")
	errQueueClosed = errors.New("queue closed")
)

// job is one message on its way to the handler.
type job struct {
	msg Message
	ctx context.Context // the sender's patience; nil: it does not wait
	out *outcome        // where it learns what became of it; nil for gossip

	number int // counts the jobs that the queue has admitted
}

func (j *job) size() int { return len(j.msg.Topic) + len(j.msg.Body) }

// load is how much is queued.
type load struct{ items, bytes int }

func (l *load) add(j *job)    { l.items++; l.bytes += j.size() }
func (l *load) remove(j *job) { l.items--; l.bytes -= j.size() }

// fits: a message that is larger than all there may be gets in when it is alone.
func (l load) fits(j *job, items, bytes int) bool {
	return l.items == 0 || l.items < items && l.bytes+j.size() <= bytes
}

// queue leads from the network to the one worker, in order of arrival. It is
// bounded in messages and bytes: offer fails when it is full, put waits for room
// behind at most maxWaiting others. Of all that a share is left to those who have no
// more than that, lest one sender keep the others out.
type queue struct {
	maxItems, maxBytes, maxWaiting int

	mu       sync.Mutex
	nonEmpty sync.Cond // there is an item, or it is closed
	items    []*job
	all      load            // of items
	from     map[string]load // of those, by sender
	waiting  []*waiter       // in order of arrival
	closed   bool

	admitted, finished int // jobs
	flushes            []*flush
	progress           await.Notifier // notified when a job is finished, or the queue is closed
}

// flush waits for the jobs up to a number, which may finish in any order.
type flush struct{ last, left int }

type waiter struct {
	job      *job
	admitted bool
	ready    chan struct{} // closed when it was admitted or the queue was closed
}

func newQueue(items, bytes, waiting int) *queue {
	q := &queue{maxItems: items, maxBytes: bytes, maxWaiting: waiting, from: make(map[string]load)}
	q.nonEmpty.L = &q.mu
	return q
}

// offer queues j if there is room now.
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

// put queues j, and waits for room until ctx ends.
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
	case w.admitted: // maybe at the last moment; the worker sees that ctx is over
		return nil
	case q.closed:
		return errQueueClosed
	}
	q.leaveLocked(w)
	return errFull
}

// joinLocked puts j behind those who wait, and lets in whose turn it is.
func (q *queue) joinLocked(j *job) *waiter {
	w := &waiter{job: j, ready: make(chan struct{})}
	q.waiting = append(q.waiting, w)
	q.admitLocked()
	return w
}

// crowdedLocked reports whether more wait than may, of all or of a sender that has its share.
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

// leaveLocked is for who gives up.
func (q *queue) leaveLocked(w *waiter) {
	i := slices.Index(q.waiting, w)
	q.waiting = slices.Delete(q.waiting, i, i+1)
	q.admitLocked() // those behind it may be smaller
}

// admitLocked lets in those who wait and fit now, first come, first served. Who has to leave
// room to other senders holds up its own only.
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

// take waits for the next item; false when the queue is closed.
func (q *queue) take() (*job, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.items) == 0 && !q.closed {
		q.nonEmpty.Wait()
	}
	if q.closed {
		return nil, false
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

// finish records that a job that was taken has its result.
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

// flush waits until the jobs that are admitted by now are finished, and returns how many are not.
func (q *queue) flush(ctx context.Context) (left int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	f := &flush{last: q.admitted, left: q.admitted - q.finished}
	q.flushes = append(q.flushes, f)
	q.progress.Await(&q.mu, ctx.Done(), nil, func() bool { return f.left == 0 || q.closed })
	q.flushes = slices.DeleteFunc(q.flushes, func(other *flush) bool { return other == f })
	return f.left
}

// close ends the waiting of all and returns what was queued.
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
