package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Log is a Recorder that writes to a file, a line for each event. A line is with the
// system before the call that records it returns: it outlives the process, though not
// the machine.
type Log struct {
	*Recorder // whose mu guards the rest
	file      io.WriteCloser
	err       error // the first; nothing is written after it
}

// OpenLog makes a file, which must not exist, for the events of a process of that
// name.
func OpenLog(path, process string) (*Log, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	return NewLog(file, process), nil
}

// NewLog is OpenLog for a file that is open, such as a pipe to whoever calls Follow.
// Close closes it.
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

// Close closes the file. Its error is the first that any write had: such a record is
// not whole.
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
