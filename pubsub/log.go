package pubsub

import (
	"context"
	"log/slog"
	"sync"
)

// maxPendingLines bounds the lines that wait for a slow log. Further ones are dropped.
const maxPendingLines = 16

// detachedLog is a slog.Handler for callers that hold a lock. It writes each line in a goroutine of its own,
// since the program's handler may block or publish. Loggers derived with With are not detached.
type detachedLog struct {
	slog.Handler

	mu      sync.Mutex
	closed  bool
	pending int
	writers sync.WaitGroup
}

// Handle implements slog.Handler.
func (l *detachedLog) Handle(ctx context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.pending == maxPendingLines {
		return nil
	}
	l.pending++
	r = r.Clone()
	l.writers.Go(func() {
		_ = l.Handler.Handle(ctx, r)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.pending--
	})
	return nil
}

// close waits for the pending lines, and drops later ones.
func (l *detachedLog) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.writers.Wait()
}
