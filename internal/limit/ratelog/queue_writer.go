package ratelog

import (
	"bytes"
	"io"
	"log/slog"
	"sync/atomic"
	"time"
)

// writerPatience is how far the log may be behind for a Writer still to wait for it.
const writerPatience = 100 * time.Millisecond

// Writer returns a writer that queues each write to w as one line. While the log keeps up, Write waits for its line, so
// that it stays in order with the program's other output. Write returns the error of the latest finished write.
func (q *Queue) Writer(w io.Writer) io.Writer {
	return &writer{queue: q.backlog, to: w, patience: writerPatience}
}

type writer struct {
	queue    *backlog
	to       io.Writer
	patience time.Duration
	err      atomic.Pointer[error]
}

func (w *writer) Write(p []byte) (int, error) {
	text := bytes.Clone(p)
	write := func() {
		_, err := w.to.Write(text)
		w.err.Store(&err)
	}
	if !w.queue.put(len(text), write) {
		w.queue.Dropped.Add(1)
	}
	w.queue.await(func() time.Duration { return w.patience - time.Since(w.queue.began) })
	if err := w.err.Load(); err != nil && *err != nil {
		return 0, *err
	}
	return len(p), nil
}

// Format returns a logger that never blocks, and queues its lines for w. Unlike the logger of Wrap, it runs the handler
// on the caller's goroutine, so the handler must do nothing but format lines for the writer that newHandler receives.
func (q *Queue) Format(w io.Writer, newHandler func(io.Writer) slog.Handler) *slog.Logger {
	return slog.New(formattingHandler{newHandler(&writer{queue: q.backlog, to: w}), q.backlog})
}

// formattingHandler lets NewQueue recognize the loggers that are derived from a result of Format.
type formattingHandler struct {
	slog.Handler
	queue *backlog
}

func (h formattingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return formattingHandler{h.Handler.WithAttrs(attrs), h.queue}
}

func (h formattingHandler) WithGroup(name string) slog.Handler {
	return formattingHandler{h.Handler.WithGroup(name), h.queue}
}
