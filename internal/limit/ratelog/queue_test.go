package ratelog

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 16
		r, w := io.Pipe() // blocks the logger until it is read
		q := NewQueue(slog.New(slog.NewTextHandler(w, nil)), (size+1)*(lineOverhead+recordSize+len("more")))
		q.Logger().Info("once")
		synctest.Wait()
		for range size + 7 {
			q.Logger().Info("more")
		}
		q.Close() // returns although the logger blocks
		go func() { synctest.Sleep(time.Second); _ = w.Close() }()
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
		q := NewQueue(slog.New(h), 4<<10)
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
		q := NewQueue(slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: &level})), 3*(lineOverhead+recordSize+len("wanted now")))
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
	q := NewQueue(slog.New(slog.NewTextHandler(io.Discard, nil)), 4<<10)
	q.Close()
	q.Logger().Info("late")
	if n := q.Dropped.Load(); n != 1 {
		t.Errorf("%d lines were dropped, want 1", n)
	}
}

func TestQueueCountsTheBytesOfArguments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer r.Close()
		q := NewQueue(slog.New(slog.NewTextHandler(w, nil)), 25_000)
		for range 5 {
			q.Logger().Info("large", "err", fmt.Errorf("%10000d", 0))
		}
		if n := q.Dropped.Load(); n != 3 {
			t.Errorf("%d lines were dropped, want 3", n)
		}
	})
}

// slowWriter takes delay for each write.
type slowWriter struct {
	strings.Builder
	delay time.Duration
}

func (w *slowWriter) Write(p []byte) (int, error) {
	time.Sleep(w.delay)
	return w.Builder.Write(p)
}

func bare(w io.Writer) slog.Handler {
	return slog.NewTextHandler(w, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == slog.LevelKey {
			return slog.Attr{}
		}
		return a
	}})
}

func TestAllSourcesKeepTheirOrderInASlowLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &slowWriter{delay: 30 * time.Millisecond}
		q := NewQueue(slog.New(bare(out)), 1<<20)
		notices, log := q.Writer(out), q.Format(out, bare)
		component := NewQueue(log.With("node", "a"), 1)
		var want strings.Builder
		for i := range 30 {
			component.Logger().Info("component", "i", i)
			log.Info("program", "i", i)
			fmt.Fprintln(notices, "notice", i)
			fmt.Fprintf(&want, "msg=component node=a i=%d\nmsg=program i=%[1]d\nnotice %[1]d\n", i)
			component.Close() // does not close the shared queue
		}
		q.Close()
		if out.String() != want.String() {
			t.Errorf("got the log:\n%s\nwant:\n%s", out, &want)
		}
	})
}

func TestBlockedLogDelaysItsUsersOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer r.Close()
		q := NewQueue(slog.New(bare(w)), 4<<10)
		component := NewQueue(q.Format(w, bare), 1)
		began := time.Now()
		for range 100 {
			fmt.Fprintln(q.Writer(w), "notice")
		}
		if took := time.Since(began); took != writerPatience || component.Dropped.Load() == 0 {
			t.Errorf("writing took %v, and the component counts %d drops; want %v and some", took, component.Dropped.Load(), writerPatience)
		}
		q.Flush()
		q.Close()
		if took := time.Since(began); took != stallTime {
			t.Errorf("closed after %v, want %v", took, stallTime)
		}
	})
}

func TestCloseGivesUpOnASlowLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue(slog.New(bare(&slowWriter{delay: stallTime / 2})), 1<<20)
		for range 100 {
			q.Logger().Info("line")
		}
		began := time.Now()
		q.Close()
		if took := time.Since(began); took != drainTime {
			t.Errorf("Close took %v, want %v", took, drainTime)
		}
		time.Sleep(time.Minute) // lets the writer finish
	})
}

func TestWriterReturnsTheErrorOfItsDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		r.Close()
		if _, err := NewQueue(slog.New(slog.DiscardHandler), 1).Writer(w).Write([]byte("x")); err != io.ErrClosedPipe {
			t.Errorf("got %v, want %v", err, io.ErrClosedPipe)
		}
	})
}
