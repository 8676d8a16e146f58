package broadcast

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/parley-mesh/parley/codec"
)

// work runs the handler, message after message, until the queue is closed.
func (b *Broadcaster) work() {
	for {
		j, ok := b.queue.take()
		if !ok {
			return
		}
		if b.begins(j) {
			b.handle(j)
		}
		b.queue.finish()
	}
}

// Flush waits until the handler has returned for all broadcasts that have arrived so far. Call it before
// Close, which drops them. If ctx ends or Close comes first, the error says how many are left.
func (b *Broadcaster) Flush(ctx context.Context) error {
	left := b.queue.flush(ctx)
	if left == 0 {
		return nil
	}
	return fmt.Errorf("broadcast: flush: %d received broadcasts not handled: %w", left, cmp.Or(context.Cause(ctx), ErrClosed))
}

// handle runs the handler on one message and tells its sender, or the log.
func (b *Broadcaster) handle(j *job) {
	ctx := b.ctx
	if j.ctx != nil {
		withCause, cancel := context.WithCancelCause(j.ctx)
		defer cancel(nil)
		defer context.AfterFunc(b.ctx, func() { cancel(ErrClosed) })()
		ctx = withCause
	}
	err := b.call(ctx, j.msg)
	b.count(&b.stats.Handled, 1)
	if err != nil {
		b.count(&b.stats.HandlerErrors, 1)
	}
	b.noteResult(j.msg.Topic, err)
	if j.out != nil {
		j.out.err = err
		close(j.out.done)
	}
	if _, panicked := err.(*refusal); err != nil && j.ctx == nil && !panicked { // a panic was logged with its stack
		b.log.Warn("broadcast handler failed", slog.String("peer", j.msg.From),
			slog.String("topic", j.msg.Topic), slog.Any("err", err))
	}
}

// observedSender is a Sender that collects what a node's status report says of its handlers and
// its policy; *unicast.Messenger is one.
type observedSender interface {
	NoteForbidden(from, kind, topic string)
	NoteHandled(topic string, err error)
}

func (b *Broadcaster) noteResult(topic string, err error) {
	if m, ok := b.sender.(observedSender); ok {
		m.NoteHandled(topic, err)
	}
}

// call runs the handler and turns a panic into an error.
func (b *Broadcaster) call(ctx context.Context, m Message) (err error) {
	defer func() {
		if p := recover(); p != nil {
			b.count(&b.stats.HandlerPanics, 1)
			b.log.Error("broadcast handler panicked", slog.String("peer", m.From), slog.String("topic", m.Topic),
				slog.String("err", fmt.Sprint(p)), slog.String("stack", string(debug.Stack())))
			err = &refusal{codec.StatusHandlerPanic, fmt.Sprintf("panic: %v", p)}
		}
	}()
	return b.handler.HandleBroadcast(ctx, m)
}
