package runner

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

const (
	maxAnswerLine = 6*api.MaxMessage + 64<<10 // JSON may spell one byte as six
	workerExit    = 2 * time.Second           // for a worker to end after its input has
)

// worker is a long-lived command. It reads one message at a time as a line of
// JSON, and writes one line in answer.
type worker struct {
	patience time.Duration // for an answer whose sender has given up
	in       *os.File      // writes to its standard input
	unread   *os.File      // the other end, to see what it left there
	kill     context.CancelCauseFunc
	awaited  atomic.Pointer[string] // id of the unanswered message
	answers  chan api.Answer        // holds the answer to that message

	ended chan struct{}
	err   error // why; set before ended is closed
}

// startWorker starts the command. It calls output with each line of the command's
// standard error, and ending when the command has ended.
func startWorker(command string, env []string, patience time.Duration, output func(string), ending func(error)) (*worker, error) {
	unread, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	life, kill := context.WithCancelCause(context.Background())
	w := &worker{patience: patience, in: in, unread: unread, kill: kill, answers: make(chan api.Answer, 1), ended: make(chan struct{})}
	lastWords := ""
	stdout := &lineWriter{limit: maxAnswerLine, emit: w.readAnswer}
	stderr := &lineWriter{limit: shell.MaxText, emit: func(line []byte) {
		lastWords = ": " + string(line)
		output(string(line))
	}}
	cmd := shell.Command(life, command)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = unread, stdout, stderr
	cmd.WaitDelay = time.Second // for grandchildren that keep the pipes

	go func() { // ended by stop
		defer close(w.ended)
		runtime.LockOSThread() // see shell.Output
		defer runtime.UnlockOSThread()
		err := shell.Run(cmd)
		stdout.flush()
		stderr.flush()
		if cmd.ProcessState != nil && !errors.As(err, new(*shell.StartError)) {
			_ = cmd.Cancel() // its children must not pile up over restarts
			err = fmt.Errorf("the worker ended (%v)%s", cmd.ProcessState, lastWords)
		}
		kill(err)
		w.err = context.Cause(life)
		ending(w.err)
	}()
	return w, nil
}

// run passes m to the worker and waits for the answer. It is not called concurrently.
// The error is errUnseen if the worker ended without reading any of m.
func (w *worker) run(ctx context.Context, m api.Message) ([]byte, error) {
	line, err := json.Marshal(m.Heard())
	if err != nil {
		return nil, err
	}
	w.awaited.Store(&m.ID)
	written := make(chan int, 1)
	go func() { // ends when the worker or leftUnread has read the line, or with stop
		n, _ := w.in.Write(append(line, '\n'))
		written <- n
	}()
	var overdue <-chan time.Time
	for abandoned := ctx.Done(); ; {
		select {
		case a := <-w.answers:
			if a.Err != "" {
				return nil, errors.New(a.Err)
			}
			return a.Reply, nil
		case <-abandoned:
			abandoned, overdue = nil, time.After(w.patience)
			if cause := context.Cause(ctx); cause != errNobodyWaits {
				w.kill(fmt.Errorf("the worker was stopped: %v", cause))
			}
		case <-overdue:
			w.kill(fmt.Errorf("the worker had not answered %s after the sender gave up; does it flush its output after each line?", display.Duration(w.patience)))
		case <-w.ended:
			if len(w.answers) > 0 {
				continue
			}
			if w.leftUnread(written) {
				return nil, errUnseen
			}
			return nil, w.err
		}
	}
}

// leftUnread reports whether all of the last line is still in the input of the ended worker.
func (w *worker) leftUnread(written <-chan int) bool {
	left := make(chan int64)
	go func() { // ends with the Close below
		n, _ := io.Copy(io.Discard, w.unread)
		left <- n
	}()
	n := <-written
	_ = w.in.Close()
	return <-left >= int64(n)
}

// readAnswer accepts a line of the worker's output. Any line but the awaited answer
// ends the worker, so that no request gets the reply to another.
func (w *worker) readAnswer(line []byte) {
	id, a, err := parseAnswer(line)
	if awaited := w.awaited.Swap(nil); err == nil && (awaited == nil || *awaited != id) {
		err = errors.New(`its "id" is not that of an unanswered message`)
	}
	if err != nil {
		w.kill(fmt.Errorf(`the worker's line %.80q is no answer: %v; write {"id":ID,"body":TEXT} or {"id":ID,"error":TEXT}, and log to standard error`, line, err))
		return
	}
	w.answers <- a
}

// stop closes the worker's input, and kills it unless it ends soon.
func (w *worker) stop() {
	defer time.AfterFunc(workerExit, func() { w.kill(nil) }).Stop()
	_ = w.in.Close()
	<-w.ended
	_ = w.unread.Close()
}

// parseAnswer reads a worker's answer. It ignores the other keys of a message, so a
// worker may change the object that it got. A body that is no string is replied as JSON.
func parseAnswer(line []byte) (id string, a api.Answer, err error) {
	var fields struct {
		api.Heard
		Body   json.RawMessage `json:"body"`
		Base64 []byte          `json:"body_base64"`
		Error  *string         `json:"error"`
	}
	dec := json.NewDecoder(bytes.NewReader(line))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&fields); err != nil {
		return "", a, err
	}
	if len(bytes.TrimSpace(line[dec.InputOffset():])) > 0 {
		return "", a, errors.New("text follows the object")
	}
	var text string
	switch {
	case fields.Error != nil:
		a.Err = cmp.Or(strings.TrimSpace(fmt.Sprintf("%.*s", shell.MaxText, *fields.Error)), "failed without a reason")
	case fields.Body == nil, string(fields.Body) == "null":
		a.Reply = fields.Base64
	case json.Unmarshal(fields.Body, &text) == nil:
		a.Reply = []byte(text)
	default:
		a.Reply = fields.Body
	}
	if len(a.Reply) > api.MaxMessage {
		a = api.Answer{Err: fmt.Sprintf("the reply is over the limit of %d bytes", api.MaxMessage)}
	}
	return fields.ID, a, nil
}

// lineWriter calls emit with each line that is not blank. It splits a line at limit bytes.
type lineWriter struct {
	limit int
	emit  func([]byte)
	line  []byte
}

func (w *lineWriter) Write(p []byte) (int, error) {
	for _, b := range p {
		if w.line = append(w.line, b); b == '\n' || len(w.line) >= w.limit {
			w.flush()
		}
	}
	return len(p), nil
}

func (w *lineWriter) flush() {
	if line := bytes.TrimRight(bytes.TrimPrefix(w.line, []byte("\ufeff")), " \t\r\n"); len(line) > 0 {
		w.emit(line)
	}
	w.line = w.line[:0]
}
