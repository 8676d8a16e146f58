package replica

import (
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

func TestEveryFailureHasARemedy(t *testing.T) {
	for err, want := range map[error]string{
		problem{Text: "text", Remedy: "remedy"}: "text; remedy",
		syscall.ENOSPC:                          "its disk is full; free some space",
		raftstore.ErrNewerFormat:                "newer version of Parley; upgrade this server",
		errors.New("I/O error"):                 "I/O error; check its disk",
	} {
		if got := new(Server).diagnose(err).Error(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

func TestProblemIsLoggedWhenItAppears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logBuffer
		s := &Server{limitedLog: ratelog.NewLimited(slog.New(slog.NewTextHandler(&log, nil)), 1, time.Minute)}
		for _, text := range []string{"", "full", "full", "", "full"} {
			s.setProblem(problem{Text: text})
			time.Sleep(time.Hour)
		}
		log.wantCount(t, "\n", 2)
		log.wantCount(t, "problem=full", 2)
	})
}

func TestFailedServerRetriesWithBackoff(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.start("a", "b", "c")
		_, followers := l.awaitHealthy()
		s := l.servers[followers[0]]
		failFor := func(period time.Duration) (attempts int64, recovery time.Duration) {
			before := s.failedSyncs.Load()
			s.isFull.Store(true)
			l.put(1)
			time.Sleep(period)
			s.isFull.Store(false)
			started := time.Now()
			l.eventually("the server runs again", func() bool { return s.report().Members != nil })
			return s.failedSyncs.Load() - before, time.Since(started)
		}
		if attempts, recovery := failFor(30 * time.Second); attempts > 30 || recovery > 12*time.Second {
			t.Errorf("got %d failed syncs in 30 s and a recovery after %v, want at most 30 and 12 s", attempts, recovery)
		}
		time.Sleep(61 * time.Second)
		if _, recovery := failFor(100 * time.Millisecond); recovery > time.Second {
			t.Errorf("after a healthy minute, got a recovery after %v, want the backoff to start over", recovery)
		}
	})
}
