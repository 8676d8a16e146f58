package ratelog

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
)

func TestQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 16
		r, w := io.Pipe() // blocks the logger until it is read
		q := NewQueue(slog.New(slog.NewTextHandler(w, nil)), size)
		q.Logger().Info("first")
		synctest.Wait()
		for range size + 7 {
			q.Logger().Info("more")
		}
		q.Close() // returns although the logger blocks
		go func() { <-q.done; _ = w.Close() }()
		out, _ := io.ReadAll(r)
		if log := string(out); strings.Count(log, "\n") != size+2 || !strings.HasSuffix(log, "has stopped\" lines=7\n") {
			t.Errorf("got the log:\n%s\nwant the queued lines and a count of 7 dropped", log)
		}
	})
}

// stalled is a handler whose Enabled blocks until resume is closed.
type stalled struct {
	slog.Handler
	resume chan struct{}
}

func (h stalled) Enabled(ctx context.Context, level slog.Level) bool {
	<-h.resume
	return h.Handler.Enabled(ctx, level)
}

func TestCallerDoesNotWaitForEnabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		h := stalled{slog.NewTextHandler(&out, nil), make(chan struct{})}
		q := NewQueue(slog.New(h), 4)
		q.Logger().Debug("unwanted")
		New(q.Logger()).Info("wanted")
		close(h.resume)
		q.Close()
		if log := out.String(); strings.Count(log, "\n") != 1 || !strings.Contains(log, "msg=wanted") {
			t.Errorf("got the log:\n%s\nwant only the wanted line", log)
		}
	})
}

func TestUnwantedLinesDoNotFillTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var level slog.LevelVar
		r, w := io.Pipe()
		q := NewQueue(slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: &level})), 2)
		log := q.Logger()
		log.Debug("unwanted")
		log.Info("blocks")
		synctest.Wait()
		for range 10 {
			log.Debug("unwanted")
		}
		log.Info("waits")
		go func() {
			synctest.Wait()
			level.Set(slog.LevelDebug)
			log.Debug("wanted now")
			synctest.Wait()
			log.Debug("wanted now")
			log.Debug("wanted now")
			q.Close()
			_ = w.Close()
		}()
		out, _ := io.ReadAll(r)
		if log := string(out); strings.Count(log, "\n") != 5 || strings.Count(log, "wanted now") != 3 || q.Dropped.Load() != 0 {
			t.Errorf("got %d dropped lines and the log:\n%s\nwant none dropped and 5 lines", q.Dropped.Load(), log)
		}
	})
}

func TestLinesAfterCloseAreCounted(t *testing.T) {
	q := NewQueue(slog.New(slog.NewTextHandler(io.Discard, nil)), 4)
	q.Close()
	q.Logger().Info("late")
	if n := q.Dropped.Load(); n != 1 {
		t.Errorf("%d lines were dropped, want 1", n)
	}
}
