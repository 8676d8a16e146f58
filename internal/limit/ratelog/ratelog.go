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

// Log limits the lines of each kind per interval. The next line that passes reports how many
// were suppressed. It is safe for concurrent use.
type Log struct {
	to       *slog.Logger
	limit    int
	interval time.Duration

	mu    sync.Mutex
	kinds map[string]*kind
}

type kind struct {
	since      time.Time // when the interval began
	lines      int       // since then
	suppressed int
}

// maxKinds is how many are told apart at a time, since a stranger's text may be part of one. The rest are one kind.
const maxKinds = 64

// New makes a Log that writes one line of a kind per second to another log.
func New(to *slog.Logger) *Log { return NewLimited(to, 1, time.Second) }

// NewLimited returns a Log that writes at most that many lines of a kind per interval.
func NewLimited(to *slog.Logger, limit int, interval time.Duration) *Log {
	return &Log{to: to, limit: limit, interval: interval, kinds: make(map[string]*kind)}
}

// Debug, Info, Warn and Error are those of slog.Logger. All lines with the same msg are of one kind.
func (l *Log) Debug(msg string, args ...any) { l.Line(msg, slog.LevelDebug, msg, args...) }
func (l *Log) Info(msg string, args ...any)  { l.Line(msg, slog.LevelInfo, msg, args...) }
func (l *Log) Warn(msg string, args ...any)  { l.Line(msg, slog.LevelWarn, msg, args...) }
func (l *Log) Error(msg string, args ...any) { l.Line(msg, slog.LevelError, msg, args...) }

// Line writes a line of a kind that the caller names.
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

// allow reports whether a line of this kind may be written now, and how many were held back before it.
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
