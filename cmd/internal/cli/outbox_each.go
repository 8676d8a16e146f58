package cli

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/outbox"
)

// maxOutboxCalls limits the concurrent calls of "outbox rm" and "outbox retry". Concurrent calls share disk syncs.
const maxOutboxCalls = 64

type messageAction struct {
	done string // past tense of the action, such as "removed"
	// requeues is set if the action queues the message again. Calls for one node are then sequential, to preserve their
	// order.
	requeues bool

	// do returns a JSON record and a line of text.
	do func(ctx context.Context, a *admin.Client, id string) (any, string, error)
}

// A messageCall is the action applied to one message. Its results are valid once finished is closed.
type messageCall struct {
	receiver string
	finished chan struct{}

	record   any
	text     string
	err      error
	timedOut bool
}

// messageBatch runs an action on many messages, and prints the results in the order of the arguments.
type messageBatch struct {
	messageAction
	call    *command.Invocation
	json    bool
	timeout time.Duration // per call

	running   sync.WaitGroup
	pending   []*messageCall // started, but not yet printed
	started   int
	succeeded int
	failure   error // the first error
	stopped   bool  // start no more calls, because the agent does not respond
}

// eachMessage applies action to each ID among the arguments. It continues after a failure, unless a call gets no response.
func (o *outboxIDOptions) eachMessage(ctx context.Context, c *command.Invocation, action messageAction) error {
	if err := checkMessageIDs(c.Args); err != nil {
		return err
	}
	if o.timeout <= 0 {
		return usage("--timeout is %v; it must be greater than 0", o.timeout)
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		batch := &messageBatch{messageAction: action, call: c, json: o.json, timeout: o.timeout}
		return batch.run(ctx, a, c.Args)
	})
}

func (b *messageBatch) run(ctx context.Context, a *admin.Client, ids []string) error {
	defer b.running.Wait()
	for {
		if b.started < len(ids) && ctx.Err() == nil && b.mayStart(ids[b.started]) {
			b.start(ctx, a, ids[b.started])
		} else if len(b.pending) == 0 {
			return b.summary(ctx, len(ids))
		} else if err := b.printNext(); err != nil {
			return err
		}
	}
}

func receiverOfID(id string) string {
	parsed, _ := outbox.ParseID(id) // already validated by checkMessageIDs
	return parsed.Node
}

func (b *messageBatch) mayStart(id string) bool {
	if b.stopped || len(b.pending) == maxOutboxCalls {
		return false
	}
	receiver := receiverOfID(id)
	if !b.requeues || protocol.IsGroup(receiver) {
		return true
	}
	return !slices.ContainsFunc(b.pending, func(m *messageCall) bool { return m.receiver == receiver })
}

func (b *messageBatch) start(ctx context.Context, a *admin.Client, id string) {
	m := &messageCall{receiver: receiverOfID(id), finished: make(chan struct{})}
	b.pending = append(b.pending, m)
	b.started++
	b.running.Go(func() {
		defer close(m.finished)
		ctx, cancel := context.WithTimeout(ctx, b.timeout)
		defer cancel()
		m.record, m.text, m.err = b.do(ctx, a, id)
		m.timedOut = ctx.Err() != nil
	})
}

// printNext returns an error only if printing fails.
func (b *messageBatch) printNext() error {
	m := b.pending[0]
	b.pending = b.pending[1:]
	<-m.finished
	if m.err != nil {
		b.noteFailure(m)
		return nil
	}
	b.succeeded++
	if b.json {
		return b.call.PrintJSON(m.record)
	}
	b.call.Notice("%s", m.text)
	return nil
}

func (b *messageBatch) noteFailure(m *messageCall) {
	code := faultOf(m.err).Code
	hitsAllCalls := code == api.CodeUnreachable || code == api.CodeCanceled
	switch {
	case b.failure == nil:
		b.failure = m.err
	case !b.stopped || !hitsAllCalls:
		b.call.Notice("%s", display.Line(m.err.Error()))
	}
	if hitsAllCalls || m.timedOut || code == api.CodeTimeout {
		b.stopped = true
	}
}

func (b *messageBatch) summary(ctx context.Context, total int) error {
	if b.succeeded == total {
		return nil
	}
	if skipped := total - b.started; skipped > 0 {
		b.call.Notice("stopped before the last %s", counted(skipped, "ID"))
	}
	failure := cmp.Or(b.failure, ctx.Err())
	if b.succeeded == 0 {
		return failure
	}
	return api.NewFault(api.CodePartial, "", sprintf("%s %d of %d: %s", b.done, b.succeeded, total, faultOf(failure).Message), failure)
}
