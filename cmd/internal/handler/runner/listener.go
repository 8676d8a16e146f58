package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
)

// callTimeout is how long the agent has to accept an answer or a report before it is sent again.
const callTimeout = 5 * time.Second

// signalSkew delays the answer for a job whose command was killed. If a supervisor signaled this process too, the
// listener is about to drain. The agent must learn that first, so that it does not count the interruption as a failure.
const signalSkew = 100 * time.Millisecond

// listener holds the state of one session between a Runner and an agent.
type listener struct {
	*Runner
	source   Source
	attached chan struct{} // closed once id is set
	id       string
	tasks    sync.WaitGroup

	unflushed []uint64  // printed messages to answer after the next flush; bounded by the agent's window
	answered  time.Time // when they were last answered

	reporting   sync.Mutex // keeps the reports in order
	reported    *api.ListenerReport
	misreported chan struct{} // signaled when the agent rejects a frame, which may have been a report
	rejection   string        // the latest reason for a rejection, so that it is logged only once

	mu        sync.Mutex
	running   map[uint64]task
	unhandled *unhandled      // nil until the grace period expires
	printed   map[string]bool // IDs of printed messages that were returned to the agent and may be redelivered
}

type task struct {
	abandon context.CancelFunc
	stop    context.CancelCauseFunc
}

func newListener(r *Runner, source Source) *listener {
	return &listener{
		Runner: r, source: source, attached: make(chan struct{}), misreported: make(chan struct{}, 1),
		running: make(map[uint64]task), printed: make(map[string]bool), answered: time.Now(),
	}
}

// withoutAdvice strips the advice to restart the agent from err, so that err can serve as the reason for stopping
// commands.
func withoutAdvice(err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnreachable {
		return api.NewFault(f.Code, f.Outcome, f.WithAdvice(api.Advice{}).Message, err)
	}
	return err
}

func (l *listener) serve(ctx context.Context, opts api.ListenOptions) (err error) {
	stream, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer func() {
		cancel(withoutAdvice(cmp.Or(err, context.Cause(ctx))))
		l.tasks.Wait()
		err = cmp.Or(err, l.lossAtEnd())
	}()
	l.tasks.Go(func() {
		select {
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), ErrDrain) {
				l.drain(stream)
			}
			cancel(context.Cause(ctx))
		case <-stream.Done():
		}
	})
	attach := l.source.Listen
	if l.scope.Subscribes {
		attach = l.source.Subscribe
	}
	for ev, err := range attach(stream, opts) {
		if err != nil || ev.Type == api.ListenerEnd {
			return cmp.Or(l.flush(stream), err)
		}
		if err := l.handleEvent(stream, ev); err != nil {
			return err
		}
	}
	return l.flush(stream)
}

func (l *listener) warn(format string, args ...any) { l.cfg.Warn(fmt.Sprintf(format, args...)) }

func (l *listener) handleEvent(ctx context.Context, ev api.ListenerEvent) error {
	switch {
	case ev.Type == api.ListenerAttached && !await.IsClosed(l.attached):
		l.begin(ctx, ev)
	case ev.Type == api.ListenerLagged:
		l.noteLagged(ev.Lost)
	case ev.Type == api.ListenerCancel:
		l.cancel(ev)
	case ev.Type == api.ListenerWarning:
		l.noteRejection(ev.Warning)
	case ev.Type == api.ListenerIdle:
		return l.flush(ctx)
	case ev.Type == api.ListenerMessage && ev.Message.HasExpired():
		l.rejectExpired(ctx, ev.Seq)
	case ev.Type == api.ListenerMessage && l.pool == nil:
		return l.print(ctx, ev.Seq, *ev.Message)
	case ev.Type == api.ListenerMessage:
		return l.accept(ctx, ev.Seq, *ev.Message)
	}
	return nil
}

func (l *listener) begin(ctx context.Context, ev api.ListenerEvent) {
	l.id = ev.ListenerID
	l.rejected.Store(nil)
	close(l.attached)
	if l.pool != nil {
		_ = l.report(ctx) // keepReporting retries
		l.tasks.Go(func() { l.keepReporting(ctx) })
	}
	l.listenerID.Store(&l.id)
	if ev.Warning != "" {
		l.warn("%s", display.Line(ev.Warning))
	}
	l.cfg.Attached(ev.Agent)
}

func (l *listener) keepReporting(ctx context.Context) {
	for ctx.Err() == nil {
		changed := l.pool.changed.Next()
		l.retry(ctx, "the state of the command", l.report)
		select {
		case <-changed:
		case <-l.misreported:
			l.forgetReport()
			await.Sleep(ctx, time.Second)
		case <-ctx.Done():
		}
	}
}

// noteRejection logs that the agent has rejected a frame, and makes keepReporting resend the pool's state. The frame
// may have been a report, whose failure an asynchronous Source cannot return directly.
func (l *listener) noteRejection(reason string) {
	if reason != l.rejection {
		l.warn("%s", display.Line(reason))
	}
	l.rejection = reason
	select {
	case l.misreported <- struct{}{}:
	default:
	}
}

func (l *listener) forgetReport() {
	l.reporting.Lock()
	defer l.reporting.Unlock()
	l.reported = nil
}

func (l *listener) report(ctx context.Context) error {
	if l.pool == nil {
		return nil
	}
	l.reporting.Lock()
	defer l.reporting.Unlock()
	r := l.pool.report()
	if l.reported != nil && *l.reported == r {
		return nil
	}
	l.reported = nil // after an error, the agent may hold the old or the new report
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := l.source.Report(ctx, l.id, r); err != nil {
		return err
	}
	l.reported = &r
	return nil
}

func (l *listener) retry(ctx context.Context, what string, call func(context.Context) error) {
	err := call(ctx)
	if err != nil && ctx.Err() == nil {
		l.warn("%s did not reach the agent: %s", what, display.Line(err.Error()))
	}
	for err != nil && await.Sleep(ctx, time.Second) {
		err = call(ctx)
	}
}

func (l *listener) cancel(ev api.ListenerEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t, ok := l.running[ev.Seq]
	switch {
	case !ok:
	case ev.Reason == "":
		t.abandon()
	default:
		t.stop(errors.New(ev.Reason))
	}
}

// accept prints a message and passes it to a command. It returns an error only if printing fails.
func (l *listener) accept(ctx context.Context, seq uint64, m api.Message) error {
	room, reserved := l.pool.take()
	if !reserved { // no free slot: the agent acted on an outdated report, so return the message
		l.tasks.Go(func() { l.answer(ctx, seq, l.answerFor(m, nil, errUnseen)) })
		return nil
	}
	if err := l.printOnce(m); err != nil {
		l.pool.release(room)
		_ = l.send(ctx, seq, notPrinted(err))
		return err
	}
	if m.HasExpired() { // printing may have blocked
		l.pool.release(room)
		l.rejectExpired(ctx, seq)
		return nil
	}

	work, stop := context.WithCancelCause(ctx)
	sender, abandon := context.WithCancel(context.Background())
	l.mu.Lock()
	l.running[seq] = task{abandon, stop}
	l.mu.Unlock()
	l.tasks.Go(func() { // at most one per reported slot; exits when ctx is done
		defer stop(nil)
		defer abandon()
		reply, err := l.pool.run(work, room, job{m, sender})
		if ctx.Err() != nil {
			l.noteStopped(m.Kind)
		}
		if m.Kind == api.KindOutbox && errors.As(err, new(unreportedError)) {
			await.Sleep(work, signalSkew)
		}
		a := l.answerFor(m, reply, err)
		l.endTask(seq, m, a)
		l.answer(ctx, seq, a)
	})
	return nil
}

func (l *listener) rejectExpired(ctx context.Context, seq uint64) {
	l.tasks.Go(func() { l.answer(ctx, seq, api.Answer{Verdict: api.Expired}) })
}

func (l *listener) printOnce(m api.Message) error {
	l.mu.Lock()
	printed := l.printed[m.ID]
	delete(l.printed, m.ID)
	l.mu.Unlock()
	if printed {
		return nil
	}
	return l.cfg.Print(m)
}

func (l *listener) endTask(seq uint64, m api.Message, a api.Answer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, seq)
	if len(l.printed) > MaxParallel {
		clear(l.printed) // most of them were delivered to other listeners
	}
	if a.Verdict == api.Returned {
		l.printed[m.ID] = true
	}
}

func (l *listener) answerFor(m api.Message, reply []byte, err error) api.Answer {
	switch {
	case err == nil:
		return api.Answer{Reply: reply}
	case m.WantsResult && errors.As(err, new(noResultError)):
		l.warn("%s from %s on %q finished without a result: %s", m.Kind, m.Sender(), m.Topic, display.Line(err.Error()))
		return api.Answer{NoResult: true}
	case errors.Is(err, errUnseen):
		return api.Answer{Err: err.Error(), Verdict: api.Returned}
	}
	a := api.Answer{Err: strings.ToValidUTF8(err.Error(), "\uFFFD")}
	what := "failed"
	switch {
	case errors.As(err, new(*shell.StartError)):
		a.Verdict, what = api.NotStarted, "was rejected because the command could not start"
	case m.Kind == api.KindRequest && exitCode(err) > 0:
		a.ExitCode, a.Reply = exitCode(err), reply
	case m.Kind != api.KindOutbox: // exitNotNow and exitNever apply only to stored jobs
	case exitCode(err) == exitNotNow:
		a.Verdict = api.NotNow
		a.Delay, what = requestedDelay(m, err)
	case exitCode(err) == exitNever:
		a.Verdict, what = api.Never, "failed permanently"
	}
	if m.Kind == api.KindOutbox && a.Verdict == api.Finished && errors.As(err, new(unreportedError)) {
		a.Err = wiretext.NoResult + a.Err
	}
	l.warn("%s from %s on %q %s: %s", m.Kind, m.Sender(), m.Topic, what, display.Line(err.Error()))
	return a
}

// answer retries until it succeeds or the stream ends. The message keeps its slot until then.
func (l *listener) answer(ctx context.Context, seq uint64, a api.Answer) {
	if ctx.Err() != nil {
		return // the stream has ended, and the agent has failed the message
	}
	if a.Verdict != api.Returned && a.Verdict != api.Expired {
		l.finished.Add(1)
	}
	l.retry(ctx, "the reply", func(ctx context.Context) error { return l.send(ctx, seq, a) })
}

// send reports the pool's state before the answer, so that the agent does not refill the slot of a worker that has
// exited.
func (l *listener) send(ctx context.Context, seq uint64, a api.Answer) error {
	if err := l.report(ctx); err != nil && a.Verdict == api.Returned {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return l.source.Answer(ctx, l.id, seq, a)
}
