package runner

import (
	"bytes"
	"sync"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
)

const maxLogLine = 1024

// lineWriter calls emit with each line that is not blank. It splits lines that are longer than limit bytes.
type lineWriter struct {
	limit int
	emit  func([]byte)
	line  []byte
}

func newLogWriter(log func(line string)) *lineWriter {
	return &lineWriter{limit: maxLogLine, emit: func(line []byte) { log(string(line)) }}
}

func (w *lineWriter) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		piece := rest[:min(len(rest), w.limit-len(w.line))]
		end := bytes.IndexByte(piece, '\n')
		if end >= 0 {
			piece = piece[:end+1]
		}
		w.line = append(w.line, piece...)
		rest = rest[len(piece):]
		if end >= 0 || len(w.line) == w.limit {
			w.flush()
		}
	}
	return len(p), nil
}

func (w *lineWriter) flush() {
	line := bytes.TrimRight(bytes.TrimPrefix(w.line, []byte("\ufeff")), " \t\r\n")
	if len(line) > 0 {
		w.emit(line)
	}
	w.line = w.line[:0]
}

type stderrTail struct {
	mu   sync.Mutex
	tail shell.Tail
}

func (l *stderrTail) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.tail.Write(p)
}

func (l *stderrTail) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	text := l.tail.String()
	l.tail = shell.Tail{}
	return text
}
