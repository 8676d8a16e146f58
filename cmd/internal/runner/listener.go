// Package runner runs the commands of listeners, subscribers and configured handlers.
package runner

import (
	"context"
	"errors"
	"iter"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// answerTime is how long the agent has to accept an answer.
const answerTime = 5 * time.Second

// Source is an agent, in this process or behind its socket.
type Source interface {
	Listen(context.Context, api.ListenOptions) iter.Seq2[api.Record, error]
	Answer(ctx context.Context, session string, seq uint64, a api.Answer) error
}

// Func handles one message and returns the reply.
type Func func(context.Context, api.Message) ([]byte, error)

// Listener is one attachment to an agent, for "parley listen" or for a [[handler]].
type Listener struct {
	Agent    Source
	Opts     api.ListenOptions
	Run      Func                    // nil: a printed message is handled
	Print    func(api.Message) error // called for each message
	Attached func(agent string)
	Warn     func(format string, args ...any)
	Grace    time.Duration // for running commands when the listener drains

	Session  string       // empty until attached
	Finished atomic.Int64 // messages that count toward opts.Limit

	mu      sync.Mutex
	running map[uint64]context.CancelCauseFunc
	tasks   sync.WaitGroup
}

// Serve handles messages until ctx ends, the limit is reached or the agent stops.
// When ctx ends, running commands may finish, except after an interrupt.
func (l *Listener) Serve(ctx context.Context) (err error) {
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
	for rec, err := range l.Agent.Listen(stream, l.Opts) {
		if err != nil {
			return err
		}
		if rec.Type == api.RecordAttached && l.Session == "" {
			l.Session = rec.Session
			session <- rec.Session
		}
		if done, err := l.handleRecord(stream, rec); err != nil || done {
			return err
		}
	}
	return nil
}

// ErrRetired, as the cause of a listener's end, lets its commands finish.
var ErrRetired = errors.New("the handler was removed from the configuration")

// drains reports whether a listener that ends for this cause lets its commands finish.
func drains(cause error) bool {
	return errors.Is(cause, ErrRetired) || errors.As(cause, new(*BrokenError))
}

// drain asks the agent for no further messages, and waits until the agent ends the stream.
func (l *Listener) drain(stream context.Context, session <-chan string) {
	ctx, cancel := context.WithTimeout(stream, l.Grace)
	defer cancel()
	select {
	case s := <-session:
		if l.Agent.Answer(ctx, s, api.SeqDrain, api.Answer{}) != nil {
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
			l.Warn("waiting for %s to finish", display.Count(running, "command"))
		}
		<-ctx.Done()
	}
}

// handleRecord handles one record of the stream. done means that it was the last.
func (l *Listener) handleRecord(ctx context.Context, rec api.Record) (done bool, err error) {
	switch rec.Type {
	case api.RecordAttached:
		if rec.Warning != "" {
			l.Warn("%s", display.Line(rec.Warning))
		}
		l.Attached(rec.Agent)
	case api.RecordLagged:
		l.Warn("%s missed: this listener was too slow or out of reach", display.Count(rec.Lost, "message"))
	case api.RecordCancel:
		l.mu.Lock()
		if cancel := l.running[rec.Seq]; cancel != nil {
			cancel(errNobodyWaits)
		}
		l.mu.Unlock()
	case api.RecordEnd:
		return true, nil
	case api.RecordMessage:
		if err := l.Print(*rec.Message); err != nil {
			l.answer(ctx, rec.Seq, api.Answer{Err: "the listener could not print it: " + err.Error()})
			return true, err
		}
		if l.Run == nil {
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

func (l *Listener) handle(ctx context.Context, m api.Message) api.Answer {
	reply, err := l.Run(ctx, m)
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
	l.Warn("%s from %s on %s %s: %s", m.Kind, m.Sender(), strconv.Quote(m.Topic), what, display.Line(err.Error()))
	return a
}

// answer sends the result of a message to the agent, and retries that while the stream lasts.
func (l *Listener) answer(ctx context.Context, seq uint64, a api.Answer) {
	if ctx.Err() != nil {
		return // the stream has ended, and the agent has failed the message
	}
	if !a.Declined {
		l.Finished.Add(1)
	}
	send := func() error {
		ctx, cancel := context.WithTimeout(ctx, answerTime)
		defer cancel()
		return l.Agent.Answer(ctx, l.Session, seq, a)
	}
	err := send()
	if err == nil || ctx.Err() != nil {
		return
	}
	l.Warn("the answer did not reach the Agent: %s", display.Line(err.Error()))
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
