package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	maxAnswerLine = 6*api.MaxMessage + 64<<10 // JSON escaping may expand one byte to six
	workerExit    = 2 * time.Second           // time between closing a worker's input and sending SIGTERM
)

// worker is an executor with one long-lived process, which reads each message as a JSON line and writes one line in
// response.
type worker struct {
	answerTimeout time.Duration
	log           func(line string)
	warn          func(text string)
	input         *input
	stderrTail    stderrTail

	life context.Context // done when the process has exited or is being stopped
	kill context.CancelCauseFunc

	awaited    atomic.Pointer[string] // id of the unanswered message
	answers    chan answer            // holds the answer to that message
	muted      atomic.Bool
	cancelled  atomic.Bool // stopped to cancel a message, which is not a failure
	retiring   chan struct{}
	retireOnce sync.Once

	mu       sync.Mutex // held by run
	ready    bool
	used     bool // the worker has read a message
	answered bool
	fatalJob string // storedID of the message that was read but not answered

	ended chan struct{}
	exit  error // why the process exited; set before ended is closed
}

var errExited = errors.New("the worker exited (exit status 0)")

// startWorker starts the process. If probe is true, the worker is ready once it reads its input; otherwise it is ready
// immediately.
func startWorker(c Command, env []string, probe bool, log, warn func(string)) (*worker, error) {
	in, err := newInput(probe)
	if err != nil {
		return nil, err
	}
	w := &worker{
		answerTimeout: c.AnswerTimeout, warn: warn, input: in,
		answers: make(chan answer, 1), retiring: make(chan struct{}), ended: make(chan struct{}),
	}
	w.log = func(line string) {
		if !w.muted.Load() {
			log(line)
		}
	}
	w.life, w.kill = context.WithCancelCause(context.Background())
	go w.runProcess(c.Line, env) // ended by close
	return w, nil
}

func (w *worker) runProcess(line string, env []string) {
	defer close(w.ended)
	stdout := &lineWriter{limit: maxAnswerLine, emit: w.readLine}
	stderr := newLogWriter(w.log)
	err := shell.Command{
		Line: line, Env: env, Stdin: w.input.readEnd, Stdout: stdout, Stderr: io.MultiWriter(stderr, &w.stderrTail),
		EndChildren: true, // children must not accumulate across restarts
	}.Run(w.life)
	stdout.flush()
	stderr.flush()

	switch {
	case w.life.Err() != nil:
		err = context.Cause(w.life)
	case errors.As(err, new(*shell.StartError)):
	case err == nil:
		err = errExited
	default:
		err = fmt.Errorf("the worker exited (%w)", err)
	}
	if words := w.stderrTail.take(); words != "" && w.life.Err() == nil {
		err = fmt.Errorf("%w: %s", err, words)
	}
	w.exit = err
	w.kill(err)
}

// readLine handles a line of the worker's standard output. A malformed or mismatched answer kills the worker, because
// the pending message would otherwise never be answered.
func (w *worker) readLine(line []byte) {
	id := ""
	if awaited := w.awaited.Load(); awaited != nil {
		id = *awaited
	}
	a, err := parseAnswer(line, id)
	switch {
	case err == nil:
		w.awaited.Store(nil)
		w.answers <- a
	case errors.Is(err, errNoAnswer):
		w.log(string(line[:min(len(line), maxLogLine)]))
	default:
		w.kill(fmt.Errorf(`the worker's line %.80q is not a reply: %v; write {"id":ID,"body":TEXT} or {"id":ID,"error":TEXT}, and log to standard error`, line, err))
	}
}

func (w *worker) awaitReady(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.life, cancel)()
	ready := w.input.awaitRead(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ready = ready
	return ready
}

func (w *worker) stopped() <-chan struct{} { return w.life.Done() }

func (w *worker) retire() { w.retireOnce.Do(func() { close(w.retiring) }) }

func (w *worker) run(ctx context.Context, m job) ([]byte, error) {
	line, err := json.Marshal(m.JSON())
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.life.Err() != nil {
		return nil, errUnseen
	}
	w.stderrTail.take() // discard error output that belongs to earlier messages
	w.awaited.Store(&m.ID)
	written := w.input.write(append(line, '\n'))
	a, answered := w.awaitAnswer(ctx, m.sender)
	if !answered && w.input.leftUnread(written) && ctx.Err() == nil {
		return nil, errUnseen
	}
	w.used = true
	if !answered {
		w.fatalJob = m.storedID()
		return nil, unreportedError{w.exit}
	}
	w.answered = true
	switch {
	case m.WantsResult && a.badReply != nil:
		return nil, noResultError{a.badReply}
	case !m.WantsResult && m.Kind != api.KindRequest:
		return nil, a.err
	}
	return a.reply, errors.Join(a.err, a.badReply)
}

// awaitAnswer waits for the answer or for the process to exit. It kills the process if ctx is done. If the sender
// gives up, the worker still gets answerTimeout to finish, because restarting it may be expensive.
func (w *worker) awaitAnswer(ctx, sender context.Context) (a answer, answered bool) {
	const flush = "does it flush its output after each line?"
	defer context.AfterFunc(ctx, func() {
		w.cancelled.Store(w.life.Err() == nil && errors.Is(ctx.Err(), context.Canceled))
		w.kill(fmt.Errorf("the worker was stopped: %v", context.Cause(ctx)))
	})()
	abandoned := sender.Done()
	var overdue <-chan time.Time
	var retiring <-chan struct{}
	for {
		select {
		case a := <-w.answers:
			return a, true
		case <-w.ended:
			if len(w.answers) == 0 {
				return answer{}, false
			}
		case <-abandoned:
			abandoned, overdue = nil, time.After(w.answerTimeout)
		case <-overdue:
			if w.answered {
				w.kill(fmt.Errorf("the worker had not replied %s after the sender gave up; %s", display.Duration(w.answerTimeout), flush))
			} else if w.life.Err() == nil {
				// Only warn, because the worker may still be starting behind a wrapper, such as "docker run -i" or ssh,
				// that has read its input.
				w.warn("the worker has not replied to its first message, whose sender gave up; unless it is still starting, " + flush)
				retiring = w.retiring
			}
		case <-retiring:
			retiring = nil
			w.kill(errors.New("the worker was replaced before it replied to any message"))
		}
	}
}

func (w *worker) close() exitInfo {
	stoppedItself := w.life.Err() != nil
	w.mu.Lock() // run returns promptly once the worker is stopped
	defer w.mu.Unlock()
	if !w.ready {
		w.kill(nil)
	} else if !w.used && !stoppedItself {
		w.muted.Store(w.input.probed) // at EOF the worker may parse the probe as a line and log an error
	}
	w.input.closeWriteEnd()
	timer := time.AfterFunc(workerExit, func() { w.kill(nil) })
	defer timer.Stop()
	<-w.ended
	w.input.close()
	if !stoppedItself || w.cancelled.Load() || w.answered && errors.Is(w.exit, errExited) {
		return exitInfo{used: w.used}
	}
	return exitInfo{used: w.used, job: w.fatalJob, err: w.exit}
}
