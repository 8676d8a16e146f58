package pubsub

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

// Message is a published message.
type Message struct {
	From    string        // the publisher's node; authenticated in a secured cluster
	Topic   string        // as published
	Body    []byte        // shared by this node's subscriptions, so read-only; may be retained, except with Borrow
	Headers codec.Headers // from the publisher's context
	Kept    bool          // the message is retained (see Keep) and is being replayed to a new or previously unreachable subscription
	Acked   bool          // the publisher is waiting for the handler's result (see Acked); never set in a group
}

// Handler handles a subscription's messages, one at a time unless the subscription uses [Parallel]. ctx is
// canceled when the subscription is closed. In a group, it is also canceled after Config.GroupTimeout, and
// when the publisher stops waiting.
//
// An error or a panic is logged, and is reported to the publisher if it uses [Acked]. The message is not
// redelivered.
type Handler func(ctx context.Context, m Message) error

// ErrSkip is returned by a [Handler] to decline a message that it has not processed. In a group, the message
// is offered to the members again. Otherwise, the subscription is not counted in the receipt of an [Acked]
// message.
var ErrSkip = errors.New("message skipped")

// ErrUnseen is returned by a [Handler] that should have processed its message but could not start. In a group,
// it has the same effect as [ErrSkip]. Otherwise, a publisher that uses [Acked] finds it in Receipt.Failed,
// with the outcome NOT DELIVERED, or UNKNOWN if another subscription on that node received the message.
// Messages that are still queued when a subscription is closed are reported in the same way.
var ErrUnseen = errors.New("a subscription was closed, or its handler could not start, before the message was handled")

// ErrDeferred is returned by a [Handler] that has buffered its message for a consumer that may reconnect. Outside of
// groups, it is normally treated like [ErrSkip]. But if no other subscriber received the message, a publisher that uses
// both [Acked] and [RequireSubscribers] finds ErrDeferred in Receipt.Failed. The outcome is UNKNOWN, because publishing
// again could create a duplicate.
var ErrDeferred = errors.New("the subscriber is disconnected, and receives the message if it reconnects in time")

// SubscribeOption is an option for [Topics.Subscribe].
type SubscribeOption func(*Subscription)

// Group makes the subscription a member of a queue group, such as "workers". Each message is delivered to one
// available member whose pattern matches. While all members are busy, messages wait on the publisher. If
// several members on one node match, only those with the most specific pattern are eligible.
//
// The node does not need to have entered a cluster group of the same name. An empty name means no group.
func Group(name string) SubscribeOption {
	return func(s *Subscription) {
		if name != "" {
			s.group = "@" + strings.TrimPrefix(name, "@")
		}
	}
}

// Parallel lets a member of a [Group] handle up to n messages concurrently. The default is 1. With 0, the
// member receives no messages until [Subscription.Resize] is called.
func Parallel(n int) SubscribeOption { return func(s *Subscription) { s.parallel = n } }

// Borrow declares that the handler does not use Body after it returns. If all subscriptions that share a
// message use Borrow, the node reuses the message's memory. For messages of 1 KiB or more, allocation is most
// of the cost of receiving.
func Borrow() SubscribeOption { return func(s *Subscription) { s.borrows = true } }

// OnLagged registers f to be called with the number of dropped messages, before the handler receives a later message.
// f occupies one of the handler's slots while it runs, and a panic in f is logged. In a group, one member is
// notified. Outside of groups, a drain that times out calls f once more with the number of unhandled messages.
//
// The number can be too high if a publisher dropped messages that predate the subscription, or dropped
// messages on more than 1,024 topics. In a group, it includes messages whose outcome is unknown.
func OnLagged(f func(missed int)) SubscribeOption { return func(s *Subscription) { s.onLagged = f } }

// Subscription represents a handler's subscription to a pattern. It is safe for concurrent use.
type Subscription struct {
	t *Topics
	selector
	extraPatterns []string
	handler       Handler
	onLagged      func(int)
	parallel      int // written with subscriber.mu and mu held
	borrows       bool
	isUntrusted   bool   // see topicsAPI.Untrusted
	revision      uint64 // the revision of this node's subscriptions after this one was added
	era           uint64 // the directory's Era when publishers were last searched for; guarded by interest.mu

	awaitConsumer func(context.Context) // see topicsAPI.AwaitConsumer; may be nil

	ctx     context.Context
	cancel  context.CancelFunc
	done    chan struct{}
	wakeUp  chan struct{}
	missed  atomic.Uint64
	started atomic.Uint64 // the number of messages that have been passed to the handler
	values  latestValues  // used only by the work goroutine

	mu         sync.Mutex
	queue      []*run
	pushed     uint64 // total number of runs ever queued
	bytes      int
	unreported int // messages dropped from the head of the queue and not yet reported
	running    int // running group handlers
	unhandled  unhandledCount
	pacing     pacing
	withdrawn  atomic.Bool // written with mu held
	isEnding   atomic.Bool // the subscription is withdrawn, or the node is shutting down
}

// Subscribe calls h for each message whose topic matches pattern. It returns immediately. The subscription
// receives all messages that this node publishes afterward. To be sure of receiving messages from other nodes,
// wait for [Subscription.Known].
//
// Errors: [ErrInvalid], [ErrQuota], [ErrClosed], and *codec.LimitError if tags leave no space in the node's
// metadata.
func (t *Topics) Subscribe(pattern string, h Handler, options ...SubscribeOption) (*Subscription, error) {
	s := &Subscription{t: t, pattern: pattern, handler: h, parallel: 1,
		done: make(chan struct{}), wakeUp: make(chan struct{}, 1)}
	for _, o := range options {
		o(s)
	}
	s.ctx, s.cancel = context.WithCancel(t.ctx)
	err := s.check()
	if err == nil {
		err = t.sub.subscribe(s)
	}
	if err != nil {
		s.cancel()
		return nil, fmt.Errorf("pubsub: subscribe: %w", err)
	}
	return s, nil
}

func (s *Subscription) check() error {
	switch {
	case s.handler == nil:
		return fmt.Errorf("a nil handler is %w", ErrInvalid)
	case s.parallel < 0 || s.parallel > maxParallel || s.parallel != 1 && s.group == "":
		return fmt.Errorf("parallel %d is %w: use 0 to 65536 for a group member; other subscriptions handle one message at a time", s.parallel, ErrInvalid)
	case s.t.node.IsObserver():
		return fmt.Errorf("%w for an observer, because publishers do not see observers; subscribe on a member", ErrInvalid)
	}
	for _, p := range s.extraPatterns {
		if err := CheckPattern(p); err != nil {
			return err
		}
	}
	return errors.Join(CheckPattern(s.pattern), checkGroup(s.group))
}

func (s *Subscription) selectors() []selector {
	all := []selector{s.selector}
	for _, p := range s.extraPatterns {
		if next := (selector{pattern: p, group: s.group}); !slices.Contains(all, next) {
			all = append(all, next)
		}
	}
	return all
}

const maxParallel = 1 << 16

// Resize sets how many messages a member of a [Group] handles concurrently, from 0 to 65536. Running handlers are not
// interrupted. With 0, the subscription remains a member but receives nothing: messages go to other members or wait on
// their publishers. That includes any message for which a running handler returns [ErrSkip].
//
// Resize may be called from a handler. It has no effect outside of a group or after Unsubscribe.
func (s *Subscription) Resize(n int) { s.t.sub.resize(s, min(max(n, 0), maxParallel)) }

// Missed returns the number of dropped messages that have been reported to the subscription; see [OnLagged].
func (s *Subscription) Missed() uint64 { return s.missed.Load() }

// Done returns a channel that is closed when the subscription is closed and its handlers have returned.
//
// During shutdown, a node closes its subscriptions last, because its other handlers and its main loop may
// still publish. A handler or main loop that waits for Done must therefore close the subscription first, or
// the shutdown will block until its timeout.
func (s *Subscription) Done() <-chan struct{} { return s.done }

// Close closes the subscription, drops its queued messages and cancels its handlers' context. It does not
// wait, so it may be called from a handler.
func (s *Subscription) Close() {
	s.cancel()
	s.Unsubscribe()
}

// Unsubscribe stops the delivery of new messages. The subscription closes once its queued messages have been
// handled.
func (s *Subscription) Unsubscribe() { s.t.sub.withdraw(s) }

func (s *Subscription) wake() {
	select {
	case s.wakeUp <- struct{}{}:
	default:
	}
}

func (s *Subscription) push(r *run) {
	limit := s.t.cfg.QueueBytes
	if r.isFinal {
		limit *= finalQueues
	}
	s.mu.Lock()
	s.noteStartedLocked(r.arrived)
	s.shrinkLocked(limit - r.cost())
	s.queue = append(s.queue, r)
	s.pushed++
	s.bytes += r.cost()
	s.mu.Unlock()
	s.wake()
}

// shrinkLocked drops the oldest messages until the queue's size is at most bytes. s.mu is held.
func (s *Subscription) shrinkLocked(bytes int) {
	for len(s.queue) > 0 && s.bytes > bytes {
		old := s.popLocked()
		s.unreported += old.lost()
		s.pacing.isLagging = true
		old.finish(errLaggedHere)
	}
}

func (s *Subscription) popLocked() *run {
	if len(s.queue) == 0 {
		return nil
	}
	r := s.queue[0]
	s.queue[0] = nil
	s.bytes -= r.cost()
	if len(s.queue) == 1 {
		s.queue = s.queue[:0] // reuse the backing array
	} else {
		s.queue = s.queue[1:]
	}
	return r
}

func (s *Subscription) work() {
	var r *run
	defer close(s.done)
	defer func() { s.end(r) }()
	dropped := 0 // messages that the previous iteration dropped because the subscription is closed
	for {
		s.mu.Lock()
		r = s.popLocked()
		missed := s.unreported
		over := s.withdrawn.Load() && s.running == 0
		s.unreported = 0
		s.unhandled.advance(dropped, r)
		s.mu.Unlock()
		s.t.sub.dequeued.Notify()

		dropped = 0
		switch {
		case r != nil:
			var err error
			dropped, err = s.process(r, missed)
			r.finish(err)
		case missed > 0:
			// The entire queue was dropped, and no later message has arrived.
			dropped = s.lagged(missed)
		case over:
			return
		default:
			<-s.wakeUp
		}
	}
}

// end closes the subscription when its goroutine exits. If a handler called runtime.Goexit, current is the run that it
// was handling, and end fails that run and all queued messages.
func (s *Subscription) end(current *run) {
	s.Close()
	s.t.sub.forget(s)
	if current != nil {
		current.finish(fmt.Errorf("%w: the handler exited its goroutine", unicast.ErrNoResult))
	}
	s.mu.Lock()
	for len(s.queue) > 0 {
		s.popLocked().finish(errUnsubscribed)
	}
	s.mu.Unlock()
	if unhandled, _ := s.countUnhandled(); unhandled > 0 && s.group == "" { // a group's drops are reported by the publisher instead
		s.reportMissed(unhandled)
	}
}

// process reports the messages that were dropped before r, and then handles r. It returns the number of messages that
// it neither handled nor reported because the subscription is closed.
func (s *Subscription) process(r *run, missed int) (dropped int, err error) {
	if r.Kind == wirefmt.TopicGap {
		return s.lagged(missed + r.Count), nil
	}
	if r.Stamp != 0 && !s.values.admit(r) {
		// Skip a retained message that is outdated, a duplicate, or only a timestamp. It counts as missed only if it is
		// an original publication, not a replay.
		if r.Kind == wirefmt.TopicLive {
			missed++
		}
		return s.lagged(missed), ErrSkip
	}
	unreported := s.lagged(missed)
	dropped, err = s.handle(s.ctx, r)
	return unreported + dropped, err
}

// lagged reports missed messages to the subscriber. If the subscription is closed, it returns their number instead.
func (s *Subscription) lagged(missed int) (unreported int) {
	if missed == 0 || s.ctx.Err() != nil {
		return missed
	}
	s.reportMissed(missed)
	return 0
}

func (s *Subscription) reportMissed(missed int) {
	s.missed.Add(uint64(missed))
	s.t.count.missed.Add(uint64(missed))
	s.t.log.Warn("a subscription missed messages", "pattern", s.pattern, "missed", missed)
	if s.onLagged == nil {
		return
	}
	defer func() {
		if v := recover(); v != nil {
			s.t.log.Error("a subscription's OnLagged panicked", "pattern", s.pattern, "err", fmt.Sprint(v), "stack", string(debug.Stack()))
		}
	}()
	s.onLagged(missed)
}

// errUnsubscribed marks a message that was not handled because the subscription closed. It matches ErrUnseen under
// errors.Is, but == distinguishes it from an ErrUnseen that a handler returns.
var errUnsubscribed = fmt.Errorf("%w", ErrUnseen)

// A cursor holds the messages of a run that have not been passed to the handler yet.
type cursor struct {
	bodies []byte
	count  int
}

// handle passes the messages of r to the handler. It returns the number of messages that were dropped because the
// subscription closed, and the error from the last message.
func (s *Subscription) handle(ctx context.Context, r *run) (dropped int, err error) {
	rest := cursor{r.Bodies, r.Count}
	for len(rest.bodies) > 0 && err != errUnsubscribed {
		err = s.handleUntilError(ctx, r, &rest)
		if err != nil && err != errUnsubscribed && s.ctx.Err() != nil { // the subscription was closed while the handler was running
			dropped++
		}
		if limited, ok := ctx.(*timeout.Context); ok {
			err = limited.Explain(err)
		}
		if err != nil && !errors.Is(err, ErrSkip) && !errors.Is(err, ErrDeferred) && s.ctx.Err() == nil {
			s.t.count.failed.Add(1)
			friend.Of(s.t.mail).Failing().Failed(r.Topic, err.Error(), false)
			s.t.log.Warn("a subscription's handler failed", "peer", r.from, "topic", r.Topic, "err", err)
		}
	}
	return dropped + rest.count, err
}

func (s *Subscription) handleUntilError(ctx context.Context, r *run, rest *cursor) (err error) {
	var handled uint64
	defer func() {
		s.t.count.handled.Add(handled)
		if handled > 0 {
			friend.Of(s.t.mail).Failing().Handled(r.Topic)
		}
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v", v)
			s.t.log.Error("a subscription's handler panicked", "topic", r.Topic, "err", err, "stack", string(debug.Stack()))
		}
	}()
	handler := s.handlerWithMiddleware()
	m := Message{From: r.from, Topic: r.Topic, Headers: r.Headers, Kept: r.Kind == wirefmt.TopicReplay, Acked: r.Ack != 0}
	for ; len(rest.bodies) > 0; handled++ {
		if s.ctx.Err() != nil {
			return errUnsubscribed
		}
		if s.isEnding.Load() && s.group == "" {
			// A drain that times out needs the exact number of messages left in r.
			s.noteProgress(rest.count)
		}
		m.Body, rest.bodies = wirefmt.CutTopicBody(rest.bodies)
		rest.count--
		s.started.Add(1)
		if r.buffer != nil && !s.borrows {
			// Copy the body, because the handler may retain it and the buffer will be reused.
			m.Body = bytes.Clone(m.Body)
		}
		switch err := handler(ctx, m); {
		case err == nil:
		case s.ctx.Err() != nil && errors.Is(err, context.Canceled):
			// The handler was interrupted, and may have done part of its work.
			return fmt.Errorf("%w: the subscription was closed while its handler ran", unicast.ErrNoResult)
		case isFromReceipt(err):
			// The error comes from the handler's own Publish call. Return only its text, because ErrUnseen or
			// ErrDeferred would wrongly suggest that this handler has not processed its message.
			return errors.New(err.Error())
		default:
			return err
		}
	}
	return nil
}

// isFromReceipt reports whether a handler's error matches ErrUnseen or ErrDeferred only because the handler's own
// Publish call failed that way. In that case the handler did see its message, and failed.
func isFromReceipt(err error) bool {
	failure, ok := errors.AsType[*unicast.Error](err)
	return ok && (errors.Is(failure, ErrUnseen) || errors.Is(failure, ErrDeferred))
}
