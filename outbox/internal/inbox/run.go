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

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxDirectRuns = 256  // concurrent handlers for messages that are addressed to this node
	maxUnreported = 4096 // results that are waiting for their senders to collect them
)

// A run is one call of the handler, from its start until its result is known.
type run struct {
	key   string // watermarkKey of the stream, or receiptKey of the job
	from  string
	topic string
	seq   uint64
	job   *attemptKey // nil if the message is addressed to this node rather than a group

	expires    time.Time     // TTL expiry; zero if there is none
	maxOutput  uint32        // see wirefmt.OutboxItem
	isDetached atomic.Bool   // the handler continues without blocking the worker goroutine
	roundTrip  time.Duration // round-trip time to the sender; 0 if unknown

	ctx    *timeout.Context
	done   chan struct{} // closed when result is set
	result wirefmt.OutboxResult

	// then, if set, is called once after result has been set, with no lock held. It may add replies to the batch.
	then func(*flush.Batch)

	// These fields are guarded by runs.mu.
	ended      time.Time
	committing bool // the writes are being committed, so the run cannot be abandoned
	refusals   int  // number of batches that have had to wait for this run
}

// runs tracks the calls of an Inbox's handler. A call can outlive the request that started it, so senders use later
// requests to poll it, cancel it or collect its result. A graceful shutdown waits for these calls.
type runs struct {
	mu         sync.Mutex
	closed     bool // no new runs may start
	active     map[string]*run
	direct     int             // number of active runs that are not group jobs
	unreported map[string]*run // finished runs whose result has not been sent yet
	changed    await.Notifier

	handlers sync.WaitGroup // tracks handlers until they return, even after their runs are abandoned
}

var (
	errInboxClosing = errors.New("the inbox is closing")
	errExpired      = errors.New("the message expired while it was queued")
	errTooManyRuns  = fmt.Errorf("the handler is running for %d other senders", maxDirectRuns)
)

func expiryOf(it *wirefmt.OutboxItem, sent time.Time) time.Time {
	if it.TTL <= 0 {
		return time.Time{}
	}
	return sent.Add(it.TTL)
}

// beginRun registers r and gives it a context with the values of parent. If it succeeds, the caller must call
// finishRun.
func (b *Inbox) beginRun(parent context.Context, r *run) error {
	setting, limit := "InboxConfig.HandleTimeout", b.cfg.HandleTimeout
	if r.job != nil && b.cfg.Concurrent {
		setting, limit = "InboxConfig.GroupTimeout", b.cfg.GroupTimeout
	}
	r.roundTrip = wiring.OriginOf(parent).RoundTrip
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

// finishRun records the result of r after its handler has returned and its transaction has finished.
func (b *Inbox) finishRun(r *run, result wirefmt.OutboxResult, replies *flush.Batch) {
	r.ctx.Cancel(nil)
	if result == resultHandled {
		b.mailbox.Failing().Handled(r.topic)
	}
	b.runs.mu.Lock()
	isFirst := b.runs.endLocked(r, result)
	b.runs.mu.Unlock()
	if isFirst && r.then != nil {
		r.then(replies)
	}
	b.runs.handlers.Done()
}

// endLocked sets the result of r, and returns false if it already had one. x.mu is held.
func (x *runs) endLocked(r *run, result wirefmt.OutboxResult) bool {
	if !r.ended.IsZero() {
		return false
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
	return true
}

func (x *runs) find(key string) (active, unreported *run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.active[key], x.unreported[key]
}

// markReported records that the result for key is being sent, unless the requester has stopped waiting for it.
func (x *runs) markReported(call context.Context, key string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if call.Err() == nil {
		delete(x.unreported, key)
		x.changed.Notify()
	}
}

// markReportedBy is like markReported, but does nothing if reply ends before the run's message. That happens if the
// batch was empty or preceded the run's batch.
func (x *runs) markReportedBy(call context.Context, key string, reply *wirefmt.OutboxReply) {
	x.mu.Lock()
	defer x.mu.Unlock()
	r := x.unreported[key]
	if r == nil || call.Err() != nil {
		return
	}
	endsBefore := reply.Verdict == wirefmt.OutboxGap || reply.Verdict == wirefmt.OutboxTaken && reply.Last < r.seq
	if !endsBefore {
		delete(x.unreported, key)
		x.changed.Notify()
	}
}

// claimCommit reports whether r may still commit. If so, a shutdown can no longer abandon r.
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
	resultHandled = wirefmt.OutboxResult{State: wirefmt.AttemptHandled}
	resultStopped = wirefmt.OutboxResult{State: wirefmt.AttemptLost, Note: wirefmt.NoteStopped, Text: "it shut down while the handler was running"}

	// resultInterrupted is the equivalent of resultStopped when only a worker process shuts down and the node keeps
	// running.
	resultInterrupted = wirefmt.OutboxResult{
		State: wirefmt.AttemptLost, Note: wirefmt.NoteStopped, Text: delivery.MarkUnreported(wiring.ErrInterrupted.Error()),
	}
)

func notStored(err error) wirefmt.OutboxResult {
	return wirefmt.OutboxResult{State: wirefmt.AttemptLost, Text: "the result could not be stored: " + err.Error()}
}

func (b *Inbox) resultOf(r *run, err error) wirefmt.OutboxResult {
	result := wirefmt.OutboxResult{State: wirefmt.AttemptFailed, Text: strings.ToValidUTF8(r.ctx.Explain(err).Error(), "\ufffd")}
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
	case cause == errExpired: // the sender will dead-letter the message
		return wirefmt.OutboxResult{State: wirefmt.AttemptNotBegun, Text: errExpired.Error()}
	case errors.Is(err, ErrNotNow):
		b.count(&b.stats.NotNow, 1)
		result.State = wirefmt.AttemptNotBegun
		if pause := b.cfg.DelayOf(err); pause > 0 {
			result.Pause = pause
		} else if errors.As(err, new(clearedError)) {
			result.Pause = clearedDelay
		} else if errors.Is(err, unicast.ErrNoListener) {
			result.Note = wirefmt.NoteNoListener
		} else if !errors.Is(err, unicast.ErrBusy) && !errors.Is(err, errWorkerNotIdle) {
			b.mailbox.Failing().Failed(r.topic, result.Text, true)
		}
		return result
	case errors.Is(err, ErrNever):
		result.Note = wirefmt.NoteNever
	default:
		b.mailbox.Failing().FailedJob(r.topic, r.jobID(), result.Text, false)
		if errors.Is(err, unicast.ErrNoResult) || errors.Is(cause, context.DeadlineExceeded) {
			result.Text = delivery.MarkUnreported(result.Text)
		}
		if r.job != nil && errors.As(err, new(wiring.CrashError)) {
			result.State = wirefmt.AttemptLost
		}
	}
	b.count(&b.stats.Failures, 1)
	if p, ok := err.(*panicError); ok {
		b.quiet.Error("handler panicked", slog.String("peer", r.from), slog.String("topic", r.topic),
			slog.String("err", p.text), slog.String("stack", p.stack))
	}
	return result
}

func (b *Inbox) isOwnStoreFault(err error) bool {
	if !errors.As(err, new(*store.DisabledError)) {
		return false
	}
	disabled, _, _ := b.store.Condition() // the error could also come from an outbox that the handler uses
	return disabled != ""
}

// jobID identifies a group job across all its attempts. It is empty for a message that is addressed to this node.
func (r *run) jobID() string {
	if r.job == nil {
		return ""
	}
	return r.key
}

// awaitRun makes a batch wait until the handler for its stream has finished, or rejects the batch as busy. The first
// rejection comes quickly, so that the sender starts to poll protocol.TopicOutboxRun. A sender whose poll fails
// resends its batch instead, so each further wait is longer.
func (b *Inbox) awaitRun(ctx context.Context, r *run, streamed bool) error {
	b.runs.mu.Lock()
	hold := min(delivery.FirstHold<<min(r.refusals, 8), queryHold)
	if r.refusals == 0 && !streamed {
		// Reject early. A successful reply would make the sender stream its batches, which would go stale behind such a
		// slow handler.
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
	return &refusal{wirefmt.StatusBusy, fmt.Errorf("%w: the handler has been running for %v", unicast.ErrBusy, elapsed.Round(time.Second))}
}

// cancel cancels the context of r after its message was removed, and reports whether the work has received the
// cancellation. If the work runs in a remote client, cancel waits briefly for the handler to return.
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

// answerRun reports which of the calling outbox's messages is being handled, and cancels it on request. If the request
// already names that message, the reply waits up to queryHold for the handler to finish.
func (b *Inbox) answerRun(ctx context.Context, peer string, body []byte) ([]byte, error) {
	src, body, err := b.cutSource(ctx, peer, body)
	if err != nil {
		return nil, err
	}
	asked, err := wirefmt.ParseOutboxRun(body)
	if err != nil {
		b.count(&b.stats.Malformed, 1)
		return nil, &refusal{wirefmt.StatusMalformed, err}
	}
	if !b.mailbox.AllowsSome(ctx, "outbox") {
		return nil, &refusal{wirefmt.StatusForbidden, unicast.ErrForbidden}
	}
	none := wirefmt.OutboxRun{ID: asked.ID}.Append(nil)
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
			hold = delivery.FirstHold // poll, because nothing signals that the handler has acquired a slot
		}
		select {
		case <-r.done:
			return none, nil
		case <-ctx.Done():
		case <-time.After(hold):
		}
	}
	elapsed, queued := r.ctx.Elapsed()
	return wirefmt.OutboxRun{ID: asked.ID, Seq: r.seq, Queued: queued, Elapsed: elapsed}.Append(nil), nil
}
