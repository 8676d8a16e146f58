package ratelog

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	stallTime = time.Second     // a log that takes this long for one line counts as blocked
	drainTime = 5 * time.Second // limits Flush if the log is slow but not blocked

	lineOverhead = 128 // bytes that a queued line occupies in addition to its text
)

// Queue writes log lines in order on a separate goroutine, so that a log that blocks, or a handler that calls Parley,
// does not stall the caller. When the queue is full, it drops further lines, and logs their number once the log has
// caught up.
type Queue struct {
	to *slog.Logger // the logger that was passed to NewQueue, which may block
	*backlog
	borrowed bool // the backlog belongs to the Queue behind to
}

type backlog struct {
	Dropped atomic.Uint64 // lines dropped because the queue was full or closed

	limit    int
	report   *slog.Logger
	reported uint64 // used only by run

	mu       sync.Mutex
	closed   bool
	lines    []line
	size     int           // bytes of lines, and of the line that is being written
	idle     chan struct{} // closed when run exits; nil if it is not running
	began    time.Time     // when run started
	advanced time.Time     // when run began its current write
}

type line struct {
	size  int
	write func()
}

// NewQueue returns a queue with capacity for limit bytes. If to already writes to a queue, the result shares that queue
// and its count, so that the lines of all components stay in order. The caller must call Close.
func NewQueue(to *slog.Logger, limit int) *Queue {
	if shared := backlogOf(to); shared != nil {
		return &Queue{to: to, backlog: shared, borrowed: true}
	}
	return &Queue{to: to, backlog: &backlog{limit: limit, report: to}}
}

func backlogOf(log *slog.Logger) *backlog {
	switch h := log.Handler().(type) {
	case *queuedHandler:
		return h.queue
	case formattingHandler:
		return h.queue
	}
	return nil
}

// Logger returns a logger for the queue's own log that never blocks.
func (q *Queue) Logger() *slog.Logger { return q.Wrap(q.to) }

// Wrap returns a logger for to that never blocks. Only its With and WithGroup methods call the user's handler directly.
// The arguments of a line are formatted later, so the caller must not modify them.
func (q *Queue) Wrap(to *slog.Logger) *slog.Logger {
	if backlogOf(to) != nil {
		return to
	}
	return slog.New(q.handler(to.Handler()))
}

func (q *backlog) put(size int, write func()) bool {
	size += lineOverhead
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || q.size > 0 && q.size+size > q.limit { // an empty queue accepts a line of any size
		return false
	}
	q.lines = append(q.lines, line{size, write})
	q.size += size
	if q.idle == nil {
		q.idle = make(chan struct{})
		q.began, q.advanced = time.Now(), time.Now()
		go q.run() // Flush waits for it
	}
	return true
}

func (q *backlog) run() {
	for l := q.next(0); l.write != nil; l = q.next(l.size) {
		l.write()
	}
}

// next releases the bytes of the line that was just written, and returns the following line. If there is none, it marks
// the queue as idle and returns the zero line.
func (q *backlog) next(written int) (l line) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.size -= written
	q.advanced = time.Now()
	switch dropped := q.Dropped.Load() - q.reported; {
	case len(q.lines) > 0:
		l, q.lines[0] = q.lines[0], line{}
		q.lines = q.lines[1:]
	case dropped > 0:
		q.reported += dropped
		l.write = func() {
			q.report.Warn("log lines dropped: the logger is too slow, or the node has stopped", "lines", dropped)
		}
	default:
		close(q.idle)
		q.idle, q.lines = nil, nil
	}
	return l
}

// Flush waits until the queued lines are written, for five seconds at most. It gives up once the log has been blocked
// for a second, which may already be the case.
func (q *Queue) Flush() {
	deadline := time.Now().Add(drainTime)
	q.await(func() time.Duration { return min(time.Until(deadline), stallTime-time.Since(q.advanced)) })
}

// Drain waits until the queued lines are written. Once ctx is done, it waits only as long as Flush. It returns the number
// of lines that remain.
func (q *Queue) Drain(ctx context.Context) (unwritten int) {
	q.mu.Lock()
	idle := q.idle
	q.mu.Unlock()
	if idle != nil {
		select {
		case <-idle:
		case <-ctx.Done():
		}
	}
	q.Flush()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.idle == nil {
		return 0
	}
	return len(q.lines) + 1 // one is being written
}

// await waits until the queue is idle or timeLeft, which runs with q.mu held, returns no more time.
func (q *backlog) await(timeLeft func() time.Duration) {
	for {
		q.mu.Lock()
		idle, left := q.idle, timeLeft()
		q.mu.Unlock()
		if idle == nil || left <= 0 {
			return
		}
		select {
		case <-idle:
			return
		case <-time.After(left):
		}
	}
}

// Close flushes the queue, and makes it drop later lines. It leaves a shared queue to its owner. It may be called more
// than once.
func (q *Queue) Close() {
	if q.borrowed {
		return
	}
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.Flush()
}
