package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/internal/await"
)

// callTime is how long the agent has to accept an answer or a report, before that is sent again.
const callTime = 5 * time.Second

// session is one attachment of a Runner to an agent.
type session struct {
	*Runner
	source   Source
	attached chan struct{} // closed when name and reports are set
	name     string
	reports  bool // the agent knows reports; with an older one, messages wait here for a slot
	tasks    sync.WaitGroup

	unflushed []uint64 // printed messages that are answered after the next flush; the agent's window bounds them

	reporting   sync.Mutex // keeps the reports in order
	reported    *api.ListenerReport
	misreported chan struct{} // has an element after the agent has rejected a frame, which may be a report
	rejection   string        // the latest reason, which is logged once

	mu      sync.Mutex
	running map[uint64]task
	cut     *cut            // nil unless the grace has ended
	printed map[string]bool // IDs of the printed messages that were returned, and may come again
}

// task is a message whose command runs.
type task struct {
	abandon context.CancelFunc
	stop    context.CancelCauseFunc
}

func newSession(r *Runner, source Source) *session {
	return &session{
		Runner: r, source: source, attached: make(chan struct{}), misreported: make(chan struct{}, 1),
		running: make(map[uint64]task), printed: make(map[string]bool),
	}
}

func (s *session) serve(ctx context.Context, opts api.ListenOptions) (err error) {
	stream, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer func() {
		cancel(cmp.Or(err, context.Cause(ctx)))
		s.tasks.Wait()
		err = cmp.Or(err, s.lossAtEnd())
	}()
	s.tasks.Go(func() {
		select {
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), ErrDrain) {
				s.drain(stream)
			}
			cancel(context.Cause(ctx))
		case <-stream.Done():
		}
	})
	attach := s.source.Listen
	if s.scope.Subscribes {
		attach = s.source.Subscribe
	}
	for rec, err := range attach(stream, opts) {
		if err != nil || rec.Type == api.RecordEnd {
			return cmp.Or(s.flush(stream), err)
		}
		if err := s.handleRecord(stream, rec); err != nil {
			return err
		}
	}
	return s.flush(stream)
}

func (s *session) warn(format string, args ...any) { s.cfg.Warn(fmt.Sprintf(format, args...)) }

func (s *session) handleRecord(ctx context.Context, rec api.Record) error {
	switch {
	case rec.Type == api.RecordAttached && !isClosed(s.attached):
		s.begin(ctx, rec)
	case rec.Type == api.RecordLagged:
		s.noteLagged(rec.Lost)
	case rec.Type == api.RecordCancel:
		s.cancel(rec)
	case rec.Type == api.RecordWarning:
		s.noteRejection(rec.Warning)
	case rec.Type == api.RecordIdle:
		return s.flush(ctx)
	case rec.Type == api.RecordMessage && s.pool == nil:
		return s.print(ctx, rec.Seq, *rec.Message)
	case rec.Type == api.RecordMessage:
		return s.accept(ctx, rec.Seq, *rec.Message)
	}
	return nil
}

func (s *session) begin(ctx context.Context, rec api.Record) {
	s.name, s.reports = rec.Session, rec.Reports && s.pool != nil
	s.rejected.Store(nil)
	close(s.attached)
	if s.reports {
		_ = s.report(ctx) // keepReporting tries again
		s.tasks.Go(func() { s.keepReporting(ctx) })
	}
	s.session.Store(&s.name)
	if rec.Warning != "" {
		s.warn("%s", display.Line(rec.Warning))
	}
	s.cfg.Attached(rec.Agent)
}

// keepReporting tells the agent of each change of the pool, until ctx ends.
func (s *session) keepReporting(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.pool.changed.Next()
		s.retry(ctx, "the state of the command", s.report)
		select {
		case <-changed:
		case <-s.misreported:
			s.forgetReport()
			await.Sleep(ctx, time.Second)
		case <-ctx.Done():
		}
	}
}

// noteRejection has the state of the pool reported again. A Source that does not wait for the agent
// learns only later that a report has failed.
func (s *session) noteRejection(reason string) {
	if reason != s.rejection {
		s.warn("%s", display.Line(reason))
	}
	s.rejection = reason
	select {
	case s.misreported <- struct{}{}:
	default:
	}
}

func (s *session) forgetReport() {
	s.reporting.Lock()
	defer s.reporting.Unlock()
	s.reported = nil
}

// report sends the state of the pool, unless the agent has it.
func (s *session) report(ctx context.Context) error {
	if !s.reports {
		return nil
	}
	s.reporting.Lock()
	defer s.reporting.Unlock()
	r := s.pool.report()
	if s.reported != nil && *s.reported == r {
		return nil
	}
	s.reported = nil // after an error the agent may have either
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	if err := s.source.Report(ctx, s.name, r); err != nil {
		return err
	}
	s.reported = &r
	return nil
}

// retry repeats a call to the agent until it succeeds or ctx ends.
func (s *session) retry(ctx context.Context, what string, call func(context.Context) error) {
	err := call(ctx)
	if err != nil && ctx.Err() == nil {
		s.warn("%s did not reach the agent: %s", what, display.Line(err.Error()))
	}
	for err != nil && await.Sleep(ctx, time.Second) {
		err = call(ctx)
	}
}

func (s *session) cancel(rec api.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, ok := s.running[rec.Seq]
	switch {
	case !ok:
	case rec.Reason == "":
		t.abandon()
	default:
		t.stop(errors.New(rec.Reason))
	}
}

// accept prints a message and gives it to a command. The error says that it could not be printed.
func (s *session) accept(ctx context.Context, seq uint64, m api.Message) error {
	room, reserved := s.pool.take()
	if s.reports && !reserved { // the last report is still on its way
		s.tasks.Go(func() { s.answer(ctx, seq, s.answerFor(m, nil, errUnseen)) })
		return nil
	}
	if err := s.printOnce(m); err != nil {
		if reserved {
			s.pool.release(room)
		}
		_ = s.send(ctx, seq, notPrinted(err)) // the stream ends
		return err
	}

	work, stop := context.WithCancelCause(ctx)
	sender, abandon := context.WithCancel(context.Background())
	s.mu.Lock()
	s.running[seq] = task{abandon, stop}
	s.mu.Unlock()
	s.tasks.Go(func() { // at most one for each reported slot; ends with ctx
		defer stop(nil)
		defer abandon()
		reply, err := s.handle(work, room, reserved, job{m, sender})
		if ctx.Err() != nil {
			s.noteStopped(m.Kind)
		}
		a := s.answerFor(m, reply, err)
		s.endTask(seq, m, a)
		s.answer(ctx, seq, a)
	})
	return nil
}

// printOnce prints m, unless that was done before m was returned.
func (s *session) printOnce(m api.Message) error {
	s.mu.Lock()
	printed := s.printed[m.ID]
	delete(s.printed, m.ID)
	s.mu.Unlock()
	if printed {
		return nil
	}
	return s.cfg.Print(m)
}

func (s *session) endTask(seq uint64, m api.Message, a api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, seq)
	if len(s.printed) > MaxParallel {
		clear(s.printed) // most have gone elsewhere
	}
	if a.Verdict == api.Returned {
		s.printed[m.ID] = true
	}
}

// handle runs j in its slot. A message that an older agent cannot take back waits for the next one.
func (s *session) handle(ctx context.Context, room slot, reserved bool, j job) ([]byte, error) {
	for {
		if reserved {
			reply, err := s.pool.run(ctx, room, j)
			if s.reports || !errors.Is(err, errUnseen) {
				return reply, err
			}
		}
		room, reserved = s.pool.awaitSlot(ctx, j.sender)
		if !reserved {
			return nil, &shell.StartError{Err: errUnseen}
		}
	}
}

// answerFor turns the result of a command into the answer for the agent, and logs a failure.
func (s *session) answerFor(m api.Message, reply []byte, err error) api.Answer {
	switch {
	case err == nil:
		return api.Answer{Reply: reply}
	case errors.As(err, new(noResultError)):
		s.warn("%s from %s on %q is done without a result: %s", m.Kind, m.Sender(), m.Topic, display.Line(err.Error()))
		return api.Answer{NoResult: true}
	case errors.Is(err, errUnseen) && s.reports:
		return api.Answer{Err: err.Error(), Verdict: api.Returned}
	}
	a := api.Answer{Err: strings.ToValidUTF8(err.Error(), "\uFFFD")}
	what := "failed"
	switch {
	case errors.As(err, new(*shell.StartError)):
		a.Verdict, what = api.NotStarted, "was rejected, since the command could not start"
	case m.Kind != api.KindOutbox, !s.reports: // an older agent counts both exit codes as failures
	case exitCode(err) == exitNotNow:
		a.Verdict = api.NotNow
		a.Delay, what = putOff(m, err)
	case exitCode(err) == exitNever:
		a.Verdict, what = api.Never, "failed for good"
	}
	s.warn("%s from %s on %q %s: %s", m.Kind, m.Sender(), m.Topic, what, display.Line(err.Error()))
	return a
}

// answer sends the result of a message to the agent, and retries that while the stream lasts.
// The message keeps its slot until then.
func (s *session) answer(ctx context.Context, seq uint64, a api.Answer) {
	if ctx.Err() != nil {
		return // the stream has ended, and the agent has failed the message
	}
	if a.Verdict != api.Returned {
		s.finished.Add(1)
	}
	s.retry(ctx, "the answer", func(ctx context.Context) error { return s.send(ctx, seq, a) })
}

// send reports before it answers, so that the agent does not fill the slot of a worker that has ended.
func (s *session) send(ctx context.Context, seq uint64, a api.Answer) error {
	if err := s.report(ctx); err != nil && a.Verdict == api.Returned {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return s.source.Answer(ctx, s.name, seq, a)
}
