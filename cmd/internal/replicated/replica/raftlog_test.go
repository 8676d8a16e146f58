package replica

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

func TestRaftErrorsAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := slog.New(slog.NewTextHandler(&out, nil))
		running, stop := context.WithCancel(t.Context())
		logger := (&raftLog{debug: log, errors: ratelog.NewLimited(log, 1, time.Minute), running: running}).logger()
		for range 100 {
			logger.Warn("heartbeat timeout reached")
			logger.Error("failed to get log", "error", raft.ErrLogNotFound)
			logger.Error("failed to decode incoming command", "error", &net.OpError{Op: "read", Err: syscall.ECONNRESET})
			logger.With("id", 7).Error("failed to open snapshot", "error", "bad disk")
			time.Sleep(time.Second)
		}
		stop()
		logger.Error("failed during the shutdown")
		const want = `level=ERROR msg="raft: failed to open snapshot" id=7 error="bad disk"`
		if got := out.String(); strings.Count(got, want) != 2 || strings.Count(got, "\n") != 2 {
			t.Errorf("got:\n%swant 2 lines with %s", got, want)
		}
	})
}

func TestRaftMessagesAreLoggedByImportance(t *testing.T) {
	for _, c := range []struct {
		level hclog.Level
		err   error
		want  string
	}{
		{hclog.Debug, nil, ""},
		{hclog.Info, nil, "DEBUG"},
		{hclog.Warn, nil, "DEBUG"},
		{hclog.Error, nil, "ERROR"},
		{hclog.Error, raft.ErrLogNotFound, "DEBUG"},
		{hclog.Error, &net.OpError{Op: "read", Err: syscall.ECONNRESET}, "DEBUG"},
		{hclog.Error, &net.OpError{Op: "read", Err: os.ErrDeadlineExceeded}, "ERROR"},
		{hclog.Error, &net.OpError{Op: "write", Err: syscall.ECONNRESET}, "ERROR"},
		{hclog.Error, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, "ERROR"},
	} {
		var out strings.Builder
		log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))
		(&raftLog{debug: log, errors: ratelog.NewLimited(log, 1, time.Minute), running: t.Context()}).logger().Log(c.level, "text", "error", c.err)
		_, rest, _ := strings.Cut(out.String(), "level=")
		if got, _, _ := strings.Cut(rest, " "); got != c.want {
			t.Errorf("%v with %v: got the level %q, want %q", c.level, c.err, got, c.want)
		}
	}
}
