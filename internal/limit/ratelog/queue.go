package ratelog

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const drainTime = 5 * time.Second

// Queue passes log lines to the user's handler on a separate goroutine. It is for lines that are logged under a lock,
// where a handler that blocks or calls Parley would stall the node.
type Queue struct {
	To      *slog.Logger
	Dropped atomic.Uint64 // lines dropped because the queue was full or closed

	mu     sync.Mutex
	closed bool
	lines  chan func()
	done   chan struct{}
}

// NewQueue starts a queue with capacity for size lines. The caller must call Close.
func NewQueue(to *slog.Logger, size int) *Queue {
	q := &Queue{To: to, lines: make(chan func(), size), done: make(chan struct{})}
	go q.run()
	return q
}

// Logger returns a logger that never blocks. Only its With and WithGroup methods call the user's handler directly.
func (q *Queue) Logger() *slog.Logger { return slog.New(q.handler(q.To.Handler())) }

func (q *Queue) run() {
	defer close(q.done)
	var reported uint64
	for write := range q.lines {
		write()
		if dropped := q.Dropped.Load(); dropped > reported && len(q.lines) == 0 {
			q.To.Warn("log lines dropped: the logger is too slow, or the node has stopped", "lines", dropped-reported)
			reported = dropped
		}
	}
}

func (q *Queue) put(write func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.lines) == cap(q.lines) {
		return false
	}
	q.lines <- write
	return true
}

// Close waits until the queued lines are written, for five seconds at most. It may be called more than once.
func (q *Queue) Close() {
	q.mu.Lock()
	if !q.closed {
		q.closed = true
		close(q.lines)
	}
	q.mu.Unlock()
	select {
	case <-q.done:
	case <-time.After(drainTime):
	}
}

// queuedHandler defers both Enabled and Handle to the queue's goroutine, because either may block. It caches the lowest
// enabled level. Lines below that level are queued only one at a time, which detects a level change without filling the
// queue.
type queuedHandler struct {
	to     slog.Handler
	queue  *Queue
	least  atomic.Int64 // lowest level that was enabled at the last line; initially Debug
	trying atomic.Bool  // a line below least is queued
}

func (q *Queue) handler(to slog.Handler) *queuedHandler {
	h := &queuedHandler{to: to, queue: q}
	h.least.Store(int64(slog.LevelDebug))
	return h
}

func (h *queuedHandler) Enabled(_ context.Context, level slog.Level) bool {
	return int64(level) >= h.least.Load() || !h.trying.Load()
}

func (h *queuedHandler) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	if int64(r.Level) >= h.least.Load() {
		if !h.queue.put(func() { h.write(ctx, r) }) {
			h.queue.Dropped.Add(1)
		}
	} else if !h.trying.Swap(true) && !h.queue.put(func() { h.write(ctx, r); h.trying.Store(false) }) {
		h.trying.Store(false)
	}
	return nil
}

func (h *queuedHandler) write(ctx context.Context, r slog.Record) {
	h.learnLevel(ctx)
	if h.to.Enabled(ctx, r.Level) {
		_ = h.to.Handle(ctx, r)
	}
}

func (h *queuedHandler) learnLevel(ctx context.Context) {
	least := slog.LevelDebug
	for least <= slog.LevelError && !h.to.Enabled(ctx, least) {
		least += slog.LevelInfo - slog.LevelDebug
	}
	h.least.Store(int64(least))
}

func (h *queuedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.queue.handler(h.to.WithAttrs(attrs))
}

func (h *queuedHandler) WithGroup(name string) slog.Handler {
	return h.queue.handler(h.to.WithGroup(name))
}
