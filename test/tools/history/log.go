package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// A Log is a Recorder that writes one line per event to a file. Writes are unbuffered, so an event survives a crash
// of the process, but not of the machine.
type Log struct {
	*Recorder // Recorder.mu guards the other fields
	file      io.WriteCloser
	err       error // the first write error; nothing is written after it
}

// OpenLog creates a log file for the named process. The file must not exist.
func OpenLog(path, process string) (*Log, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	return NewLog(file, process), nil
}

// NewLog is like OpenLog for an open file, such as a pipe to a caller of Follow. Close closes the file.
func NewLog(file io.WriteCloser, process string) *Log {
	l := &Log{file: file}
	l.Recorder = newRecorder(process, l.writeLocked)
	return l
}

// writeLocked is called with mu held.
func (l *Log) writeLocked(e Event) {
	if l.err != nil {
		return
	}
	line, err := json.Marshal(e)
	if err == nil {
		_, err = l.file.Write(append(line, '\n'))
	}
	l.err = err
}

// Close closes the file. It also returns the first write error, which means that the log is incomplete.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := errors.Join(l.err, l.file.Close())
	if l.err == nil {
		l.err = fs.ErrClosed
	}
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	return nil
}
