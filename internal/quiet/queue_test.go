package quiet

import (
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
		if log := string(out); strings.Count(log, "\n") != size+2 || !strings.HasSuffix(log, "too slow\" lines=7\n") {
			t.Errorf("the log is:\n%s", log)
		}
	})
}
