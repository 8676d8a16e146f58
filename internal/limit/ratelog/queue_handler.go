package ratelog

import (
	"context"
	"log/slog"
	"sync/atomic"
)

const recordSize = 320 // bytes of a slog.Record without its strings

// queuedHandler defers both Enabled and Handle to the queue's goroutine, because either may block. It caches the lowest
// enabled level. Lines below that level are queued only one at a time, which detects a level change without filling the
// queue.
type queuedHandler struct {
	to     slog.Handler
	queue  *backlog
	least  atomic.Int64 // lowest level that was enabled at the last line; initially Debug
	trying atomic.Bool  // a line below least is queued
}

func (q *backlog) handler(to slog.Handler) *queuedHandler {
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
		if !h.queue.put(sizeOf(r), func() { h.write(ctx, r) }) {
			h.queue.Dropped.Add(1)
		}
	} else if !h.trying.Swap(true) && !h.queue.put(sizeOf(r), func() { h.write(ctx, r); h.trying.Store(false) }) {
		h.trying.Store(false)
	}
	return nil
}

func sizeOf(r slog.Record) int {
	size := recordSize + len(r.Message)
	for attr := range r.Attrs {
		size += len(attr.Key) + len(attr.Value.String())
	}
	return size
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
