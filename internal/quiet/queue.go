package quiet

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// drainTime is how long Close waits for a logger that blocks.
const drainTime = 5 * time.Second

// Queue passes lines to the user's handler on a goroutine of its own. It is for lines that arise under a lock,
// where a handler that blocks or calls Parley would stop the node.
type Queue struct {
	To      *slog.Logger  // the user's logger
	Dropped atomic.Uint64 // lines that found the queue full

	lines   chan func()
	once    sync.Once
	closing chan struct{}
	done    chan struct{}
}

// NewQueue starts a queue of size lines. Close ends it.
func NewQueue(to *slog.Logger, size int) *Queue {
	q := &Queue{To: to, lines: make(chan func(), size), closing: make(chan struct{}), done: make(chan struct{})}
	go q.run()
	return q
}

// Logger returns a logger that never blocks.
func (q *Queue) Logger() *slog.Logger { return slog.New(queuedHandler{q.To.Handler(), q}) }

func (q *Queue) run() {
	defer close(q.done)
	var reported uint64
	for {
		select {
		case write := <-q.lines:
			write()
		case <-q.closing:
			if len(q.lines) == 0 {
				return
			}
		}
		if dropped := q.Dropped.Load(); dropped > reported && len(q.lines) == 0 {
			q.To.Warn("log lines dropped: the logger is too slow", "lines", dropped-reported)
			reported = dropped
		}
	}
}

// Close waits until the queued lines are written, for five seconds at most. It may be called more than once.
func (q *Queue) Close() {
	q.once.Do(func() { close(q.closing) })
	select {
	case <-q.done:
	case <-time.After(drainTime):
	}
}

type queuedHandler struct {
	slog.Handler
	queue *Queue
}

func (h queuedHandler) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	select {
	case h.queue.lines <- func() { _ = h.Handler.Handle(ctx, r) }:
	default:
		h.queue.Dropped.Add(1)
	}
	return nil
}

func (h queuedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return queuedHandler{h.Handler.WithAttrs(attrs), h.queue}
}

func (h queuedHandler) WithGroup(name string) slog.Handler {
	return queuedHandler{h.Handler.WithGroup(name), h.queue}
}
