package harness

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"
)

// maxLog limits the bytes that a Log keeps. The oldest lines are dropped first.
const maxLog = 256 << 10

// A Log captures a node's log, and prints it if the test fails.
type Log struct {
	*slog.Logger
	mu        sync.Mutex
	buf       bytes.Buffer
	truncated bool
}

func NewLog(t testing.TB, name string) *Log {
	l := new(Log)
	l.Logger = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s:\n%s", name, l)
		}
	})
	return l
}

func (l *Log) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.buf.Len()+len(line) > maxLog {
		l.buf.Next(l.buf.Len() / 2)
		_, _ = l.buf.ReadBytes('\n') // drop the rest of the line
		l.truncated = true
	}
	return l.buf.Write(line)
}

func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.truncated {
		return "(earlier lines dropped)\n" + l.buf.String()
	}
	return l.buf.String()
}
