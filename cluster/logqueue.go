package cluster

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

const (
	// logQueueSize is how many lines wait for Config.Logger. More are dropped and counted.
	logQueueSize = 4096

	// logDrainTime is how long a stopping node waits for a logger that blocks.
	logDrainTime = 5 * time.Second
)

// logQueue passes lines to the user's handler on a goroutine of its own. Many lines arise under the node's lock or
// memberlist's, where a handler that blocks or calls the node would stop all lookups.
type logQueue struct {
	to      *slog.Logger
	lines   chan func()
	dropped atomic.Uint64
	closing chan struct{}
	done    chan struct{}
}

// newLogQueue starts the goroutine; close ends it.
func newLogQueue(to *slog.Logger) *logQueue {
	q := &logQueue{to: to, lines: make(chan func(), logQueueSize), closing: make(chan struct{}), done: make(chan struct{})}
	go q.run()
	return q
}

// logger returns a logger that never blocks.
func (q *logQueue) logger() *slog.Logger { return slog.New(queuedHandler{q.to.Handler(), q}) }

func (q *logQueue) run() {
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
		if dropped := q.dropped.Load(); dropped > reported && len(q.lines) == 0 {
			q.to.Warn("log lines dropped: the logger is too slow", "lines", dropped-reported)
			reported = dropped
		}
	}
}

// close waits until the queued lines are written, for logDrainTime at most.
func (q *logQueue) close() {
	close(q.closing)
	select {
	case <-q.done:
	case <-time.After(logDrainTime):
	}
}

type queuedHandler struct {
	slog.Handler
	queue *logQueue
}

func (h queuedHandler) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	if !trySend(h.queue.lines, func() { _ = h.Handler.Handle(ctx, r) }) {
		h.queue.dropped.Add(1)
	}
	return nil
}

func (h queuedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return queuedHandler{h.Handler.WithAttrs(attrs), h.queue}
}

func (h queuedHandler) WithGroup(name string) slog.Handler {
	return queuedHandler{h.Handler.WithGroup(name), h.queue}
}
