// Package ratelog rate-limits log lines that peers can cause, so that no peer can fill the disk.
// Its [Queue] keeps a slow log from blocking the caller.
package ratelog

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"
)

// Log limits the number of lines of each kind per interval. The next line that is written reports how many were
// suppressed. It is safe for concurrent use.
type Log struct {
	to       *slog.Logger
	limit    int
	interval time.Duration

	mu    sync.Mutex
	kinds map[string]*kind
}

type kind struct {
	since      time.Time // start of the current interval
	lines      int       // written in the current interval
	suppressed int
}

// maxKinds limits the kinds that are tracked at a time, because a kind may contain text from an untrusted peer. Any
// further kinds share one limit.
const maxKinds = 64

func New(to *slog.Logger) *Log { return NewLimited(to, 1, time.Second) }

func NewLimited(to *slog.Logger, limit int, interval time.Duration) *Log {
	return &Log{to: to, limit: limit, interval: interval, kinds: make(map[string]*kind)}
}

// Debug, Info, Warn and Error are like the methods of slog.Logger. They use msg as the kind.
func (l *Log) Debug(msg string, args ...any) { l.Line(msg, slog.LevelDebug, msg, args...) }
func (l *Log) Info(msg string, args ...any)  { l.Line(msg, slog.LevelInfo, msg, args...) }
func (l *Log) Warn(msg string, args ...any)  { l.Line(msg, slog.LevelWarn, msg, args...) }
func (l *Log) Error(msg string, args ...any) { l.Line(msg, slog.LevelError, msg, args...) }

func (l *Log) Line(kind string, level slog.Level, msg string, args ...any) {
	if !l.to.Enabled(context.Background(), level) {
		return
	}
	suppressed, ok := l.allow(kind)
	if !ok {
		return
	}
	if suppressed > 0 {
		args = append(args[:len(args):len(args)], slog.Int("suppressed", suppressed))
	}
	l.to.Log(context.Background(), level, msg, args...)
}

func (l *Log) allow(name string) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	k := l.kinds[name]
	if k == nil && len(l.kinds) >= maxKinds {
		maps.DeleteFunc(l.kinds, func(_ string, k *kind) bool { return now.Sub(k.since) >= l.interval })
		if len(l.kinds) >= maxKinds {
			name = ""
			k = l.kinds[name]
		}
	}
	if k == nil {
		k = new(kind)
		l.kinds[name] = k
	}
	if now.Sub(k.since) >= l.interval {
		suppressed = k.suppressed
		*k = kind{since: now}
	}
	if k.lines == l.limit {
		k.suppressed++
		return 0, false
	}
	k.lines++
	return suppressed, true
}
