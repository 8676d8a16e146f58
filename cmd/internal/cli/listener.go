package cli

import (
	"context"
	"errors"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// answerTime is how long the agent has to accept an answer.
const answerTime = 5 * time.Second

// messageSource is an agent, in this process or behind its socket.
type messageSource interface {
	Listen(context.Context, api.ListenOptions) iter.Seq2[api.Record, error]
	Answer(ctx context.Context, session string, seq uint64, a api.Answer) error
}

// runFunc handles one message and returns the reply.
type runFunc func(context.Context, api.Message) ([]byte, error)

// listener is one attachment to an agent, for "parley listen" or for a [[handler]].
type listener struct {
	agent    messageSource
	opts     api.ListenOptions
	run      runFunc                 // nil: a printed message is handled
	print    func(api.Message) error // called for each message
	attached func(agent string)
	warn     func(format string, args ...any)
	grace    time.Duration // for running commands when the listener drains

	session  string       // empty until attached
	finished atomic.Int64 // messages that count toward opts.Limit

	mu      sync.Mutex
	running map[uint64]context.CancelCauseFunc
	tasks   sync.WaitGroup
}

// serve handles messages until ctx ends, the limit is reached or the agent stops.
// When ctx ends, running commands may finish, except after an interrupt.
func (l *listener) serve(ctx context.Context) (err error) {
	l.running = make(map[uint64]context.CancelCauseFunc)
	defer l.tasks.Wait()
	stream, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer func() { cancel(err) }()
	session := make(chan string, 1)
	l.tasks.Go(func() {
		select {
		case <-ctx.Done():
			if drains(context.Cause(ctx)) {
				l.drain(stream, session)
			}
			cancel(context.Cause(ctx))
		case <-stream.Done():
		}
	})
	for rec, err := range l.agent.Listen(stream, l.opts) {
		if err != nil {
			return err
		}
		if rec.Type == api.RecordAttached && l.session == "" {
			l.session = rec.Session
			session <- rec.Session
		}
		if done, err := l.handleRecord(stream, rec); err != nil || done {
			return err
		}
	}
	return nil
}

// drains reports whether a listener that ends for this cause lets its commands finish.
func drains(cause error) bool {
	if sig, ok := errors.AsType[*signalError](cause); ok {
		return sig.signal == syscall.SIGTERM
	}
	return errors.Is(cause, errRetired) || errors.As(cause, new(*brokenError))
}

// drain asks the agent for no further messages, and waits until the agent ends the stream.
func (l *listener) drain(stream context.Context, session <-chan string) {
	ctx, cancel := context.WithTimeout(stream, l.grace)
	defer cancel()
	select {
	case s := <-session:
		if l.agent.Answer(ctx, s, api.SeqDrain, api.Answer{}) != nil {
			return
		}
	case <-ctx.Done():
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(100 * time.Millisecond): // long enough to be worth a note
		l.mu.Lock()
		running := len(l.running)
		l.mu.Unlock()
		if running > 0 {
			l.warn("waiting for %s to finish", counted(running, "command"))
		}
		<-ctx.Done()
	}
}

// handleRecord handles one record of the stream. done means that it was the last.
func (l *listener) handleRecord(ctx context.Context, rec api.Record) (done bool, err error) {
	switch rec.Type {
	case api.RecordAttached:
		if rec.Warning != "" {
			l.warn("%s", display.Line(rec.Warning))
		}
		l.attached(rec.Agent)
	case api.RecordLagged:
		l.warn("%s missed: this listener was too slow or out of reach", counted(rec.Lost, "message"))
	case api.RecordCancel:
		l.mu.Lock()
		if cancel := l.running[rec.Seq]; cancel != nil {
			cancel(errNobodyWaits)
		}
		l.mu.Unlock()
	case api.RecordEnd:
		return true, nil
	case api.RecordMessage:
		if err := l.print(*rec.Message); err != nil {
			l.answer(ctx, rec.Seq, api.Answer{Err: "the listener could not print it: " + err.Error()})
			return true, err
		}
		if l.run == nil {
			l.answer(ctx, rec.Seq, api.Answer{})
			return false, nil
		}
		one, cancel := context.WithCancelCause(ctx)
		l.mu.Lock()
		l.running[rec.Seq] = cancel
		l.mu.Unlock()
		l.tasks.Go(func() { // at most opts.Slots, as the agent was told; ends with ctx
			defer cancel(nil)
			a := l.handle(one, *rec.Message)
			l.mu.Lock()
			delete(l.running, rec.Seq)
			l.mu.Unlock()
			l.answer(ctx, rec.Seq, a)
		})
	}
	return false, nil
}

func (l *listener) handle(ctx context.Context, m api.Message) api.Answer {
	reply, err := l.run(ctx, m)
	switch {
	case err == nil:
		return api.Answer{Reply: reply}
	case errors.Is(err, errUnseen):
		return api.Answer{Err: err.Error(), Declined: true}
	}
	a := api.Answer{Err: strings.ToValidUTF8(err.Error(), "\uFFFD"), NotStarted: errors.As(err, new(*shell.StartError))}
	what := "failed"
	if a.NotStarted {
		what = "was rejected, since the command could not start"
	}
	l.warn("%s from %s on %s %s: %s", m.Kind, m.Sender(), quote(m.Topic), what, display.Line(err.Error()))
	return a
}

// answer sends the result of a message to the agent, and retries that while the stream lasts.
func (l *listener) answer(ctx context.Context, seq uint64, a api.Answer) {
	if ctx.Err() != nil {
		return // the stream has ended, and the agent has failed the message
	}
	if !a.Declined {
		l.finished.Add(1)
	}
	send := func() error {
		ctx, cancel := context.WithTimeout(ctx, answerTime)
		defer cancel()
		return l.agent.Answer(ctx, l.session, seq, a)
	}
	err := send()
	if err == nil || ctx.Err() != nil {
		return
	}
	l.warn("the answer did not reach the agent: %s", display.Line(err.Error()))
	l.tasks.Go(func() { // the message keeps its slot until the agent has the answer
		for ; err != nil; err = send() {
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
				return
			}
		}
	})
}
