package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

// This file runs the handlers of a Listener. The connection adds tasks to a queue, and up to Slots worker goroutines
// take them in order. The connection therefore never waits for a handler, and always sees cancellations and redelivered
// jobs. The agent bounds the queue, by the number of slots and by flow-control windows. Tasks with the same lane run one
// at a time, and other tasks pass those that wait for their lane.
//
// A worker that takes a task starts the next worker if more tasks are waiting, and exits when the queue is empty. Slow
// handlers thus get a goroutine each, while a batch of fast ones shares a few.

// slots holds the state of a Listener's handlers. It spans connections, because handlers outlive them. Listener.mu
// guards it.
type slots struct {
	queue   []*task
	running []*task // message tasks only, unordered
	workers int     // includes stuck workers

	busyLanes map[uint64]*task // by lane, the running task that the others wait for

	isWorkerStarting bool // a new worker has not checked the queue yet
	isReportingGap   bool // no task may start until onLagged has returned
	isAborted        bool // no task may be queued
	isInterrupted    bool // the abort has canceled the running handlers

	dropped int            // accepted messages that were not started because of an abort
	changed await.Notifier // notified when the queue has become empty, and when a worker has exited or is stuck
}

type taskKind int

const (
	messageTask taskKind = iota
	gapTask              // calls onLagged
	markTask             // answered once all earlier messages have been handled
	expiredTask          // a message that take has rejected because of its TTL
)

// Listener.mu guards the mutable fields of a task.
type task struct {
	kind taskKind
	conn *connection // the connection that expects the answer; nil once it has closed
	seq  uint64      // sequence number for the answer; 0 if none is expected

	missed int // for a gapTask

	message    Message
	lane       uint64 // 0 if the message waits for no other
	wantsReply bool
	expires    time.Time // latest time at which the handler may start; zero if there is no TTL
	deadline   time.Time // deadline of the handler's context; zero if there is none
	timeoutAt  time.Time // when the HandlerTimeout expires; zero for a subscription

	earlyStop error // set if the agent canceled the message before its handler started

	// These fields are set when the handler starts.
	ctx    context.Context
	cancel context.CancelCauseFunc
	index  int // position in slots.running

	isOverdue, isStuck, hasReturned bool
}

var taskPool = sync.Pool{New: func() any { return new(task) }}

func (t *task) isMessage() bool { return t.kind == messageTask }

// isAwaited reports whether a sender or an outbox is waiting for the answer. Other messages are never resent, so
// their handlers must run even if the connection is lost.
func (t *task) isAwaited() bool {
	kind := t.message.Kind
	return kind == api.KindSend || kind == api.KindRequest || kind == api.KindOutbox
}

// stop cancels the handler at the agent's request, unless its deadline is imminent. The agent's timer fires just
// before the context's, and the handler should still see context.DeadlineExceeded in that case.
func (t *task) stop(cause error) {
	if t.deadline.IsZero() || time.Until(t.deadline) > grace {
		t.cancel(cause)
	}
}

// startTimeout starts the HandlerTimeout, at the same point as the agent: when the message arrives or, if it has a lane,
// when its turn comes.
func (t *task) startTimeout(timeout time.Duration) {
	t.timeoutAt = time.Now().Add(timeout)
	if t.deadline.IsZero() || t.timeoutAt.Before(t.deadline) {
		t.deadline = t.timeoutAt
	}
}

func (t *task) answer(a api.Answer) {
	if t.conn != nil && t.seq != 0 {
		t.conn.answer(t.seq, a)
	}
}

func (l *Listener) enqueueLocked(t *task) {
	if l.isAborted {
		l.dropLocked(t)
		return
	}
	l.queue = append(l.queue, t)
	if l.busyLanes[t.lane] == nil {
		l.startWorkerLocked()
	}
}

// nextLocked returns the index in the queue of the task that may start next, or -1.
func (l *Listener) nextLocked() int {
	if l.isReportingGap {
		return -1
	}
	return slices.IndexFunc(l.queue, func(t *task) bool { return l.busyLanes[t.lane] == nil })
}

// leaveLaneLocked lets the next task of t's lane start, because t's handler has returned or was told to stop.
func (l *Listener) leaveLaneLocked(t *task) {
	if l.busyLanes[t.lane] == t {
		delete(l.busyLanes, t.lane)
	}
}

func (l *Listener) dropLocked(t *task) {
	switch t.kind {
	case messageTask:
		if t.lane == 0 || t.conn == nil { // the agent counts the others, once it has them back
			l.dropped++
		}
		t.answer(api.Answer{Verdict: api.Declined, Err: "the listener was stopped"})
	case gapTask:
		l.dropped += t.missed
	case markTask:
		t.answer(api.Answer{})
	}
}

func (l *Listener) dequeueLocked(remove func(*task) bool) {
	l.queue = slices.DeleteFunc(l.queue, remove)
	l.changed.Notify()
}

func (l *Listener) isAboutToStartLocked(index int) bool {
	isGap := func(t *task) bool { return t.kind == gapTask }
	return l.queue[index].lane == 0 && len(l.running)+index < l.opts.Slots && !l.isReportingGap && !slices.ContainsFunc(l.queue[:index], isGap)
}

func (l *Listener) startWorkerLocked() {
	if l.workers < l.opts.Slots && !l.isWorkerStarting && l.nextLocked() >= 0 {
		l.workers++
		l.isWorkerStarting = true
		go l.work() // Listener.run waits for the workers
	}
}

func (l *Listener) work() {
	await.GrowStack()
	defer func() { // also runs if a handler calls runtime.Goexit
		l.mu.Lock()
		defer l.mu.Unlock()
		l.workers--
		l.startWorkerLocked()
		l.changed.Notify()
	}()
	for t := l.take(true); t != nil; t = l.take(false) {
		switch t.kind {
		case messageTask:
			l.handle(t)
			if l.isSubscription { // no job or watchdog refers to its tasks
				*t = task{}
				taskPool.Put(t)
			}
		case gapTask:
			l.reportGap(t.missed)
		case markTask:
			l.mu.Lock()
			t.answer(api.Answer{})
			l.mu.Unlock()
		}
	}
}

// take starts the next task, or returns nil if none may start.
func (l *Listener) take(isNewWorker bool) *task {
	l.mu.Lock()
	defer l.mu.Unlock()
	if isNewWorker {
		l.isWorkerStarting = false
	}
	next := l.nextLocked()
	if next < 0 {
		return nil
	}
	t := l.queue[next]
	copy(l.queue[1:], l.queue[:next])
	l.queue[0], l.queue = nil, l.queue[1:]
	if !t.expires.IsZero() && time.Now().After(t.expires) {
		t.kind = expiredTask
	}
	switch t.kind {
	case expiredTask:
		t.answer(api.Answer{Verdict: api.Expired})
	case gapTask:
		l.isReportingGap = true
	case messageTask:
		if t.lane != 0 {
			l.busyLanes[t.lane] = t
			t.startTimeout(l.handlerTimeout())
		}
		t.ctx, t.cancel = newHandlerContext(t.deadline)
		if t.earlyStop != nil {
			t.stop(t.earlyStop)
		}
		t.index, l.running = len(l.running), append(l.running, t)
		l.jobs.begin(t)
		l.watchLocked(t.timeoutAt)
	}
	if len(l.queue) == 0 {
		l.changed.Notify()
	}
	l.startWorkerLocked()
	return t
}

func newHandlerContext(deadline time.Time) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(context.Background())
	if deadline.IsZero() {
		return ctx, cancel
	}
	return &await.Lazy{Parent: ctx, Until: deadline}, cancel // canceling its parent also stops its timer
}

func (l *Listener) reportGap(missed int) {
	defer func() {
		_ = l.panicError(recover())
		l.mu.Lock()
		defer l.mu.Unlock()
		l.isReportingGap = false
	}()
	l.onLagged(missed)
}

var errGoexit = errors.New("the handler exited its goroutine")

func (l *Listener) handle(t *task) {
	var reply []byte
	err := errGoexit
	defer func() { // also runs after a panic or runtime.Goexit
		panicked := l.panicError(recover())
		if panicked == nil && err != nil && !t.isAwaited() && t.ctx.Err() == nil {
			l.log.Warn("a Parley handler failed", "topic", t.message.Topic, "from", t.message.From, "err", err)
		}
		if !t.wantsReply {
			reply = nil
		}
		if isOverdue := l.finish(t, answerFor(reply, cmp.Or(panicked, err))); isOverdue {
			l.logTimeout(t)
		}
		t.cancel(nil)
	}()
	reply, err = l.handler(t.ctx, t.message)
}

// A reply of more than largeReply bytes waits for capacity on the connection.
const largeReply = 16 << 10

// finish answers the message of a handler that has returned. It reports whether the handler has exceeded its timeout
// without the watchdog noticing.
func (l *Listener) finish(t *task, a api.Answer) (isOverdue bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t.hasReturned = true
	if conn := t.conn; conn != nil && len(a.Reply) > largeReply {
		l.mu.Unlock()
		defer conn.stream.AwaitCapacity(conn.ctx)()
		l.mu.Lock()
		if t.conn == conn && conn.ctx.Err() != nil { // the connection has closed; avoid copying a reply that cannot be sent
			t.conn = nil
		}
	}
	last := len(l.running) - 1
	l.running[t.index], l.running[last].index = l.running[last], t.index
	l.running[last], l.running = nil, l.running[:last]
	if t.isStuck {
		l.stuck--
	}
	l.leaveLaneLocked(t)
	l.jobs.finish(t, a)
	// Do not report an error caused by the abort, which the agent would count as the handler's failure.
	if a.Err == "" || !l.opts.Answer || !l.isInterrupted {
		t.answer(a)
	}
	return a.Err != "" && t.becomesOverdue(time.Now())
}

func (l *Listener) panicError(recovered any) error {
	if recovered == nil {
		return nil
	}
	l.log.Error("a Parley handler panicked", "panic", recovered, "stack", string(debug.Stack()))
	return fmt.Errorf("the handler panicked: %v", recovered)
}

func answerFor(reply []byte, err error) api.Answer {
	if err == nil {
		// Truncate an oversized reply to one byte over the limit, so that the agent can still tell that it is too
		// large.
		return api.Answer{Reply: reply[:min(len(reply), api.MaxMessage+1)]}
	}
	text := cmp.Or(fmt.Sprint(err), "the handler failed") // unlike err.Error, Sprint survives a nil pointer in err
	a := api.Answer{Err: strings.ToValidUTF8(text[:min(len(text), api.MaxReason)], "\uFFFD")}
	switch {
	case errors.Is(err, ErrNever):
		a.Verdict = api.Never
	case errors.Is(err, ErrNotNow):
		a.Verdict = api.NotNow
		delay, _ := errors.AsType[notNowError](err)
		a.Delay = min(max(time.Duration(delay), 0), api.MaxDelay)
	}
	return a
}
