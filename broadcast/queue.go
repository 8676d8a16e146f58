package broadcast

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

// The limits apply to each kind of message separately, so that neither kind can displace the other.
const (
	maxQueued      = 16384   // in messages; large because several senders may burst at the same time
	maxQueuedBytes = 8 << 20 // bytes of bodies and topics; raised if Config.MaxMessage is large
	maxWaiting     = 256     // reliable messages that may exceed the limit in bytes

	idleLanes = 64 // empty lanes that are kept, so that an isolated message does not allocate one
)

// A job is a received message that is waiting for the handler.
type job struct {
	msg Message
	ctx context.Context // done when the sender stops waiting; nil if the sender does not wait
	out *outcome        // receives the result; nil for a best-effort message

	missed int // if not 0, the job is no message, but a notice of this many missed ones

	lane      *lane
	number    int  // position in the order of admission
	isWaiting bool // admitted beyond the limit in bytes
}

func (j *job) size() int { return len(j.msg.Topic) + len(j.msg.Body) }

// weight is the job's share of both limits.
func (j *job) weight() int { return j.size() + maxQueuedBytes/maxQueued }

type load struct{ items, bytes int }

func (l *load) add(j *job, sign int) {
	l.items += sign
	l.bytes += sign * j.size()
}

// A pool accounts for the queued jobs of one kind.
type pool struct {
	load
	heaviest int // no lane of this kind weighs more
}

// A lane holds the jobs of one sender and kind in order of arrival.
type lane struct {
	jobs   []*job
	weight int
	pool   *pool
	line   *line
}

type laneKey struct {
	from, topic string // topic is empty unless messages are ordered by topic
	isReliable  bool
}

// A line is a set of lanes whose jobs run one at a time. There is one line or, if messages are ordered by topic, one
// for each topic.
type line struct {
	turns     []*lane // the lanes that have jobs; the first is served next
	isRunning bool
}

// queue passes received messages to the handler, serving the senders and kinds in turn. When it is full, it refuses the
// newest job of the longest lane.
type queue struct {
	maxItems, maxBytes, maxWaiting int

	isByTopic bool
	evict     func(*job, error) // reports a job that has lost its place

	offering sync.Mutex // held during evict, so that a loss is noted before a later job is admitted

	mu                   sync.Mutex
	hasWork              sync.Cond
	lanes                map[laneKey]*lane
	lines                map[string]*line
	kept                 int     // number of lanes that the last sweep kept
	ready                []*line // the lines that have jobs and are not running
	bestEffort, reliable pool
	waiting              load // the part of reliable that exceeds maxBytes
	missed               int  // broadcasts that were missed since the worker last took a notice
	missedAfter          int  // number of the last job that was admitted before the first of them
	isNotifying          bool // the worker is passing a notice to Config.OnLagged
	closed               bool

	admitted, finished int // total numbers of jobs
	flushes            []*flushWait
	progress           await.Notifier
}

// A flushWait counts the unfinished jobs whose number is at most last. Jobs may finish in any order.
type flushWait struct{ last, left int }

func newQueue(items, bytes, waiting int) *queue {
	q := &queue{maxItems: items, maxBytes: bytes, maxWaiting: waiting, lanes: make(map[laneKey]*lane), lines: make(map[string]*line)}
	q.hasWork.L = &q.mu
	return q
}

// offer queues j, or fails with errBusy or errClosing. It may evict jobs from longer lanes.
func (q *queue) offer(j *job) error {
	q.offering.Lock()
	defer q.offering.Unlock()
	for {
		evicted, err := q.admitOrEvict(j)
		if evicted == nil {
			return err
		}
		q.evict(evicted, errBusy)
		q.finish(evicted)
	}
}

// tryTake admits and takes j in one step if nothing is ahead of it, which saves the handoff to the worker.
func (q *queue) tryTake(j *job) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.laneLocked(&j.msg)
	if q.closed || q.missed > 0 || q.isNotifying || l.line.isRunning || len(l.line.turns) > 0 {
		return false
	}
	q.admitted++
	j.lane, j.number, l.line.isRunning = l, q.admitted, true
	return true
}

func (q *queue) admitOrEvict(j *job) (evicted *job, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil, errClosing
	}
	l := q.laneLocked(&j.msg)
	p := l.pool
	isOver := p.items > 0 && p.bytes+j.size() > q.maxBytes
	if p.items == q.maxItems || isOver && (j.ctx == nil || p.items >= q.maxWaiting) {
		return q.evictLocked(p, l.weight+j.weight())
	}
	q.admitted++
	j.lane, j.number, j.isWaiting = l, q.admitted, isOver
	q.countLocked(j, 1)
	l.jobs = append(l.jobs, j)
	if len(l.jobs) == 1 {
		l.line.turns = append(l.line.turns, l)
		if len(l.line.turns) == 1 && !l.line.isRunning {
			q.ready = append(q.ready, l.line)
			q.hasWork.Signal()
		}
	}
	return nil, nil
}

// evictLocked removes the newest job from the heaviest lane of p. It fails unless that lane weighs more than weight.
func (q *queue) evictLocked(p *pool, weight int) (*job, error) {
	if p.heaviest <= weight {
		return nil, errBusy // spares a flood the search
	}
	var longest *lane
	p.heaviest = 0
	for _, l := range q.lanes {
		if l.pool == p && l.weight > p.heaviest {
			longest, p.heaviest = l, l.weight
		}
	}
	if p.heaviest <= weight {
		return nil, errBusy
	}
	last := len(longest.jobs) - 1
	j := longest.jobs[last]
	longest.jobs = slices.Delete(longest.jobs, last, last+1)
	q.countLocked(j, -1)
	if last == 0 {
		longest.line.turns = slices.DeleteFunc(longest.line.turns, func(l *lane) bool { return l == longest })
		q.ready = slices.DeleteFunc(q.ready, func(l *line) bool { return len(l.turns) == 0 })
	}
	return j, nil
}

// countLocked adds j to the loads if sign is 1, and removes it if sign is -1.
func (q *queue) countLocked(j *job, sign int) {
	l := j.lane
	l.weight += sign * j.weight()
	l.pool.add(j, sign)
	l.pool.heaviest = max(l.pool.heaviest, l.weight)
	if j.isWaiting {
		q.waiting.add(j, sign)
	}
}

func (q *queue) laneLocked(m *Message) *lane {
	k := laneKey{from: m.From, isReliable: m.Reliable}
	if q.isByTopic {
		k.topic = m.Topic
	}
	if l := q.lanes[k]; l != nil {
		return l
	}
	if len(q.lanes) >= 2*q.kept+idleLanes {
		maps.DeleteFunc(q.lanes, func(_ laneKey, l *lane) bool { return len(l.jobs) == 0 })
		maps.DeleteFunc(q.lines, func(_ string, l *line) bool { return len(l.turns) == 0 && !l.isRunning })
		q.kept = len(q.lanes)
	}
	if q.lines[k.topic] == nil {
		q.lines[k.topic] = new(line)
	}
	l := &lane{pool: &q.bestEffort, line: q.lines[k.topic]}
	if m.Reliable {
		l.pool = &q.reliable
	}
	q.lanes[k] = l
	return l
}

func (q *queue) noteMissed(count int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.missed == 0 {
		q.missedAfter = q.admitted
	}
	q.missed += count
	q.hasWork.Signal()
}

// advanceNotice makes the notice that j was missed precede the jobs that were admitted after j.
func (q *queue) advanceNotice(j *job) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if j.lane != nil {
		q.missedAfter = min(q.missedAfter, j.number)
	}
}

// take waits for the next job or notice, and returns false once the queue is closed. No other job of the same line is
// taken until the caller passes the job to release.
func (q *queue) take() (*job, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.isNotifying = false
	for !q.closed {
		switch {
		// Jobs from before a loss go first. Otherwise, a slow OnLagged would keep the queue full, and cause more losses.
		case len(q.ready) > 0 && (q.missed == 0 || q.ready[0].turns[0].jobs[0].number <= q.missedAfter):
			return q.nextLocked(), true
		case q.missed > 0 && (q.isByTopic || q.lines[""] == nil || !q.lines[""].isRunning):
			notice := &job{missed: q.missed}
			q.missed, q.isNotifying = 0, true
			return notice, true
		}
		q.hasWork.Wait()
	}
	return nil, false
}

func (q *queue) nextLocked() *job {
	line := shift(&q.ready)
	line.isRunning = true
	l := shift(&line.turns)
	j := shift(&l.jobs)
	q.countLocked(j, -1)
	if len(l.jobs) > 0 {
		line.turns = append(line.turns, l)
	}
	return j
}

// shift removes and returns the first element. A slice that becomes empty keeps its capacity.
func shift[T any](s *[]*T) *T {
	first := (*s)[0]
	(*s)[0] = nil
	if len(*s) == 1 {
		*s = (*s)[:0]
	} else {
		*s = (*s)[1:]
	}
	return first
}

func (q *queue) release(j *job) {
	q.mu.Lock()
	defer q.mu.Unlock()
	line := j.lane.line
	line.isRunning = false
	if len(line.turns) > 0 {
		q.ready = append(q.ready, line)
	}
	if len(line.turns) > 0 || q.missed > 0 {
		q.hasWork.Signal()
	}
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
	f := &flushWait{last: q.admitted, left: q.admitted - q.finished}
	q.flushes = append(q.flushes, f)
	q.progress.Await(&q.mu, ctx.Done(), nil, func() bool { return f.left == 0 || q.closed })
	q.flushes = slices.DeleteFunc(q.flushes, func(other *flushWait) bool { return other == f })
	return f.left
}

// close returns the jobs that were not taken.
func (q *queue) close() (left []*job) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, l := range q.lanes {
		left = append(left, l.jobs...)
		l.jobs = nil
	}
	q.bestEffort, q.reliable, q.waiting = pool{}, pool{}, load{}
	q.hasWork.Broadcast()
	q.progress.Notify()
	return left
}

func (q *queue) load() (items, bytes, waiting int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	items = q.bestEffort.items + q.reliable.items - q.waiting.items
	bytes = q.bestEffort.bytes + q.reliable.bytes - q.waiting.bytes
	return items, bytes, q.waiting.items
}
