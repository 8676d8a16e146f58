package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// raftLog passes Raft's messages to the agent's log. Errors are rate-limited, because they repeat while a server is
// down. Warnings are logged at debug level, because every election causes some.
type raftLog struct {
	debug   *slog.Logger
	errors  *ratelog.Log
	running context.Context // the voter's context, whose cancellation makes every pending call fail
}

func (l *raftLog) logger() hclog.Logger {
	logger := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	logger.RegisterSink(l)
	return logger
}

func (l *raftLog) Accept(_ string, level hclog.Level, message string, args ...any) {
	attributes := make([]any, len(args))
	for i, arg := range args {
		attributes[i] = fmt.Sprint(arg) // some are Raft's own structures, which a handler must not inspect
	}
	if level >= hclog.Error && l.running.Err() == nil && !slices.ContainsFunc(args, isRoutine) {
		l.errors.Error("raft: "+message, attributes...)
	} else if level >= hclog.Info {
		l.debug.Debug("raft: "+message, attributes...)
	}
}

// isRoutine reports whether arg is an error that needs no attention: a follower needs the snapshot, or a peer has closed
// its connection.
func isRoutine(arg any) bool {
	err, _ := arg.(error)
	failure, ok := errors.AsType[*net.OpError](err)
	return errors.Is(err, raft.ErrLogNotFound) || ok && failure.Op != "write" && failure.Op != "dial" && !failure.Timeout()
}
