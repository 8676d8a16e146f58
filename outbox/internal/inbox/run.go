package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxDirectRuns = 256  // handlers that run at once for messages that name the node
	maxUnreported = 4096 // results that wait for their senders
)

// run is one call of the handler, from its start until its result is known.
type run struct {
	key   string // watermarkKey of its stream, or receiptKey of its job
	from  string
	topic string
	seq   uint64
	job   *attemptKey // nil: the message names this node

	expires    time.Time     // the end of its time to live; zero: none
	maxOutput  uint32        // see codec.OutboxItem
	isDetached atomic.Bool   // it goes on without the worker
	roundTrip  time.Duration // to its sender; 0: unknown

	ctx    *timeout.Context
	done   chan struct{} // closed when result is set
	result codec.OutboxResult

	// Guarded by runs.mu.
	ended      time.Time
	committing bool // its effect is being written, so it cannot be given up
	refusals   int  // batches that found it running
}

// runs tracks the calls of an Inbox's handler. A call can outlive the request that started it, so senders use later
// requests to poll it, cancel it or collect its result. A graceful shutdown waits for these calls.
type runs struct {
	mu         sync.Mutex
	closed     bool // no run begins any more
	active     map[string]*run
	direct     int             // of the active ones
	unreported map[string]*run // ended, and no answer has said so yet
	changed    await.Notifier

	handlers sync.WaitGroup // until the handler has returned, which may be after its run was given up
}

var (
	errInboxClosing = errors.New("the inbox is closing")
	errExpired      = errors.New("the message expired while it was queued")
	errTooManyRuns  = fmt.Errorf("the handler is running for %d other senders", maxDirectRuns)
)

// expiryOf returns when the time to live of an item ends, or the zero time.
func expiryOf(it *codec.OutboxItem, arrived time.Time) time.Time {
	if it.TTL <= 0 {
		return time.Time{}
	}
	return arrived.Add(it.TTL)
}

// beginRun registers r and gives it a context with the values of parent. finishRun must follow.
func (b *Inbox) beginRun(parent context.Context, r *run) error {
	setting, limit := "InboxConfig.HandleTimeout", b.cfg.HandleTimeout
	if r.job != nil && b.cfg.Concurrent {
		setting, limit = "InboxConfig.GroupTimeout", b.cfg.GroupTimeout
	}
	r.roundTrip = unicast.RoundTripOf(parent)
	x := &b.runs
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case x.closed || x.active[r.key] != nil:
		return errInboxClosing
	case r.job == nil && x.direct == maxDirectRuns:
		return errTooManyRuns
	case r.job == nil:
		x.direct++
	}
	r.ctx, r.done = timeout.Start(context.WithoutCancel(parent), setting, limit), make(chan struct{})
	r.ctx.LimitWait(r.expires, errExpired)
	x.active[r.key] = r
	x.handlers.Add(1)
	return nil
}

// finishRun is called when the handler has returned and its transaction is over.
func (b *Inbox) finishRun(r *run, result codec.OutboxResult) {
	r.ctx.Cancel(nil)
	if result == resultHandled {
		b.failing().Handled(r.topic)
	}
	b.runs.mu.Lock()
	b.runs.endLocked(r, result)
	b.runs.mu.Unlock()
	b.runs.handlers.Done()
}

// endLocked sets the result of r, unless it has one. x.mu is held.
func (x *runs) endLocked(r *run, result codec.OutboxResult) {
	if !r.ended.IsZero() {
		return
	}
	r.result, r.ended = result, time.Now()
	delete(x.active, r.key)
	if r.job == nil {
		x.direct--
	}
	if len(x.unreported) == maxUnreported {
		maps.DeleteFunc(x.unreported, func(_ string, old *run) bool { return time.Since(old.ended) > delivery.AttemptTimeout })
	}
	if len(x.unreported) < maxUnreported {
		x.unreported[r.key] = r
	}
	close(r.done)
	x.changed.Notify()
}

// find returns the active run with that key and the unreported one. Each may be nil.
func (x *runs) find(key string) (active, unreported *run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.active[key], x.unreported[key]
}

// markReported notes that an answer with the result for key is on its way, if the caller still waits for it.
func (x *runs) markReported(call context.Context, key string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if call.Err() == nil {
		delete(x.unreported, key)
		x.changed.Notify()
	}
}

// markReportedBy is reported for the reply to a batch, if that tells the result. A reply that ends before the
// run's message does not: its batch was empty, or an earlier one of those in flight.
func (x *runs) markReportedBy(call context.Context, key string, reply *codec.OutboxReply) {
	x.mu.Lock()
	defer x.mu.Unlock()
	r := x.unreported[key]
	if r == nil || call.Err() != nil {
		return
	}
	endsBefore := reply.Verdict == codec.OutboxGap || reply.Verdict == codec.OutboxTaken && reply.Last < r.seq
	if !endsBefore {
		delete(x.unreported, key)
		x.changed.Notify()
	}
}

// claimCommit reports whether r may still take effect.
func (x *runs) claimCommit(r *run) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	r.committing = r.ended.IsZero()
	return r.committing
}

func (x *runs) isClosed() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.closed
}

// cancelAll lets no run begin any more, ends the contexts of the active ones and returns them.
func (x *runs) cancelAll() (cancelled []*run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.closed = true
	for _, r := range x.active {
		r.ctx.Cancel(store.ErrClosed)
		cancelled = append(cancelled, r)
	}
	return cancelled
}

var (
	resultHandled = codec.OutboxResult{State: codec.AttemptHandled}
	resultStopped = codec.OutboxResult{State: codec.AttemptLost, Note: codec.NoteStopped, Text: "it shut down while the handler was running"}

	// resultInterrupted is resultStopped for a worker process of a node that keeps running.
	resultInterrupted = codec.OutboxResult{
		State: codec.AttemptLost, Note: codec.NoteStopped, Text: delivery.MarkUnreported(wiring.ErrInterrupted.Error()),
	}
)

func notStored(err error) codec.OutboxResult {
	return codec.OutboxResult{State: codec.AttemptLost, Text: "the result could not be stored: " + err.Error()}
}

// resultOf counts and logs the error of a handler, and returns the result for its sender.
func (b *Inbox) resultOf(r *run, err error) codec.OutboxResult {
	result := codec.OutboxResult{State: codec.AttemptFailed, Text: strings.ToValidUTF8(r.ctx.Explain(err).Error(), "\ufffd")}
	interrupted := errors.Is(err, unicast.ErrNoResult) || errors.Is(err, context.Canceled)
	switch cause := context.Cause(r.ctx); {
	case cause == store.ErrClosed, interrupted && b.runs.isClosed():
		return resultStopped
	case cause == ErrRemoved:
		return result
	case cause == nil && errors.Is(err, wiring.ErrInterrupted):
		return resultInterrupted
	case b.isOwnStoreFault(err): // the message is not at fault, so it must not use up an attempt
		return notStored(err)
	case cause == errExpired: // its sender dead-letters it
		return codec.OutboxResult{State: codec.AttemptNotBegun, Text: errExpired.Error()}
	case errors.Is(err, ErrNotNow):
		b.count(&b.stats.NotNow, 1)
		result.State = codec.AttemptNotBegun
		if pause := b.cfg.DelayOf(err); pause > 0 {
			result.Pause = pause
		} else if errors.As(err, new(clearedError)) {
			result.Pause = clearedDelay
		} else if errors.Is(err, unicast.ErrNoListener) {
			result.Note = codec.NoteNoListener
		} else if !errors.Is(err, unicast.ErrBusy) && !errors.Is(err, errWorkerNotIdle) {
			b.failing().Failed(r.topic, result.Text, true)
		}
		return result
	case errors.Is(err, ErrNever):
		result.Note = codec.NoteNever
	default:
		b.failing().FailedJob(r.topic, r.jobID(), result.Text, false)
		if errors.Is(err, unicast.ErrNoResult) || errors.Is(cause, context.DeadlineExceeded) {
			result.Text = delivery.MarkUnreported(result.Text)
		}
		if r.job != nil && errors.As(err, new(wiring.CrashError)) {
			result.State = codec.AttemptLost
		}
	}
	b.count(&b.stats.Failures, 1)
	if p, ok := err.(*panicError); ok {
		b.quiet.Error("handler panicked", slog.String("peer", r.from), slog.String("topic", r.topic),
			slog.String("err", p.text), slog.String("stack", p.stack))
	}
	return result
}

// isOwnStoreFault reports whether a handler has failed because the file of this inbox became unusable while it ran.
func (b *Inbox) isOwnStoreFault(err error) bool {
	if !errors.As(err, new(*store.DisabledError)) {
		return false
	}
	disabled, _, _ := b.store.Condition() // the error could also be that of an outbox that the handler uses
	return disabled != ""
}

// jobID identifies the job of a group over all its attempts. It is empty for a message that names this node.
func (r *run) jobID() string {
	if r.job == nil {
		return ""
	}
	return r.key
}

// failing returns the mailbox's table, or nil.
func (b *Inbox) failing() *failing.Table {
	if m := b.deps.recorder; m != nil {
		return m.Failing()
	}
	return nil
}

// awaitRun holds a batch until the handler for its stream has ended, or rejects it as busy. The first
// rejection comes soon, and makes the sender ask at protocol.TopicOutboxRun. A sender whose release cannot do that
// repeats its batch, and is held longer each time.
func (b *Inbox) awaitRun(ctx context.Context, r *run, streamed bool) error {
	b.runs.mu.Lock()
	hold := min(delivery.FirstHold<<min(r.refusals, 8), queryHold)
	if r.refusals == 0 && !streamed {
		// A complete answer makes the sender stream, and no batch stays fresh behind a handler as slow as this.
		elapsed, _ := r.ctx.Elapsed()
		hold -= elapsed
	}
	r.refusals++
	b.runs.mu.Unlock()
	select {
	case <-r.done:
		return nil
	case <-ctx.Done():
	case <-time.After(hold):
	}
	elapsed, _ := r.ctx.Elapsed()
	return &refusal{codec.StatusBusy, fmt.Errorf("%w: the handler has been running for %v", unicast.ErrBusy, elapsed.Round(time.Second))}
}

// cancel ends the context of r, whose message was removed, and reports whether that has reached its work.
// Of remote work, only the handler's return can tell.
func (r *run) cancel(call context.Context) bool {
	r.ctx.Cancel(ErrRemoved)
	if r.ctx.IsRemote() {
		select {
		case <-r.done:
		case <-call.Done():
		case <-time.After(delivery.AskTime):
		}
	}
	return !r.ctx.IsRemote()
}

// answerRun says which message of the asking outbox is being handled, and cancels that on request.
// If the sender knows the answer already, it is held until the handler ends, for up to queryHold.
func (b *Inbox) answerRun(ctx context.Context, peer string, body []byte) ([]byte, error) {
	src, body, err := b.cutSource(ctx, peer, body)
	if err != nil {
		return nil, err
	}
	asked, err := codec.ParseOutboxRun(body)
	if err != nil {
		b.count(&b.stats.Malformed, 1)
		return nil, &refusal{codec.StatusMalformed, err}
	}
	if !b.allowsSome(ctx) {
		return nil, &refusal{codec.StatusForbidden, unicast.ErrForbidden}
	}
	none := codec.OutboxRun{ID: asked.ID}.Append(nil)
	r, _ := b.runs.find(watermarkKey(src.sender, asked.ID))
	switch {
	case r == nil:
		return none, nil
	case r.seq != asked.Seq:
	case asked.Cancel:
		if !r.cancel(ctx) {
			return none, nil
		}
	default:
		hold := queryHold
		if asked.Queued {
			hold = delivery.FirstHold // nothing signals the end of that wait
		}
		select {
		case <-r.done:
			return none, nil
		case <-ctx.Done():
		case <-time.After(hold):
		}
	}
	elapsed, queued := r.ctx.Elapsed()
	return codec.OutboxRun{ID: asked.ID, Seq: r.seq, Queued: queued, Elapsed: elapsed}.Append(nil), nil
}
