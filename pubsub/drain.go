package pubsub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	// drainReserve is the part of a drain's timeout that handlers cannot use, capped at 5% of that timeout. It allows
	// the final results and published messages to be sent even if a handler is stuck.
	drainReserve = 250 * time.Millisecond

	// cancelGrace is how long a drain waits for cancelled handlers to return after its context is done.
	cancelGrace = 10 * time.Millisecond
)

// Drain prepares for a graceful shutdown of the node. Call it before shutting down the Messenger. It drains
// all subscriptions, including the messages that this node has published to them and any that their handlers
// publish in the meantime, and then waits as [Topics.Flush] does. The error reports how many messages were not
// handled or not delivered.
//
// After Drain, Subscribe fails, and each call to Publish waits until its message has left the queue.
func (t *Topics) Drain(ctx context.Context) error {
	return t.drain(ctx, func() bool { return true })
}

func (t *Topics) drain(ctx context.Context, othersAreIdle func() bool) error {
	defer t.interest.stopNotifying()
	t.pub.beginShutdown()
	err := t.sub.drain(ctx, othersAreIdle)
	t.pub.draining.Store(true)
	return errors.Join(err, t.Flush(ctx), t.pub.lostInShutdown())
}

// drain closes all subscriptions gracefully, and waits for their publishers to collect the results. A non-nil error
// is a *DrainError.
func (x *subscriber) drain(ctx context.Context, othersAreIdle func() bool) error {
	all := x.stopAccepting()
	x.interest.hide()
	handling, cancel := await.Reserve(ctx, drainReserve, 0.05)
	defer cancel()

	own := localDrain{subscriber: x, subs: all, othersAreIdle: othersAreIdle, consumed: make(map[*Subscription]uint64)}
	own.leaveSharedGroups()
	own.settle(handling)
	x.pub.closeToSelf(all)
	x.pub.flushToSelf(ctx)
	own.awaitQueued(handling)
	x.withdrawAll(handling, all)
	awaitClosed(handling, all...)
	x.finish()

	grace := cancelGrace
	if end, ok := ctx.Deadline(); ok && ctx.Err() == nil {
		// Cancelled handlers get half of the reserved time to return. The other half is for delivering their results.
		grace = max(grace, min(time.Until(end), drainReserve)/2)
	}
	err := abortSubscriptions(context.Cause(handling), grace, all...)
	x.awaitResultsTaken(ctx)
	return err
}

// withdrawAll unsubscribes subs during shutdown. A group subscription stays active, at most until ctx is done, while
// this node has published jobs that no other group member can handle.
func (x *subscriber) withdrawAll(ctx context.Context, subs []*Subscription) {
	backoff := await.Backoff{Min: time.Millisecond, Max: 50 * time.Millisecond}
	for {
		var needed []*Subscription
		for _, s := range subs {
			if ctx.Err() == nil && x.pub.hasJobsForSelf(s.group) {
				needed = append(needed, s)
			} else {
				x.withdraw(s)
			}
		}
		if len(needed) == 0 {
			return
		}
		subs = needed
		backoff.Sleep(ctx)
	}
}

// Drain calls Unsubscribe and waits until the queued messages have been handled. If ctx is done first, Drain closes the
// subscription and returns a [*DrainError]. Outside of groups, it also reports the number of unhandled messages to
// [OnLagged]. It must not be called from a handler.
func (s *Subscription) Drain(ctx context.Context) error {
	s.Unsubscribe()
	if awaitClosed(ctx, s) {
		return nil
	}
	return abortSubscriptions(context.Cause(ctx), cancelGrace, s)
}

func awaitClosed(ctx context.Context, subs ...*Subscription) bool {
	for _, s := range subs {
		select {
		case <-s.done:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// abortSubscriptions closes subscriptions that are already unsubscribed, and waits up to grace for their handlers to
// return. It returns a *DrainError if any subscription had unfinished work.
func abortSubscriptions(cause error, grace time.Duration, subs ...*Subscription) error {
	handlers := make([]int, len(subs))
	for i, s := range subs {
		handlers[i] = s.abort()
	}
	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	awaitClosed(ctx, subs...)

	// Topics.Drain passes a nil cause if it did not time out, but a separate Subscription.Drain may still have aborted
	// a subscription.
	e := &DrainError{Err: cmp.Or(cause, ErrClosed)}
	for i, s := range subs {
		messages, isUpperBound := s.countUnhandled()
		if handlers[i]+messages == 0 {
			continue
		}
		e.Pattern = cmp.Or(e.Pattern, s.pattern)
		e.Handlers += handlers[i]
		e.subscriptions++
		e.messages += messages
		e.isUpperBound = e.isUpperBound || isUpperBound
	}
	if e.subscriptions == 0 {
		return nil
	}
	return e
}

func (s *Subscription) abort() (handlers int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil { // already finished, or closed by the user
		return 0
	}
	s.unhandled.isAborted = true
	s.unhandled.dropped += s.running
	s.cancel()
	return s.running + min(s.unhandled.current, 1)
}

// unhandledCount counts the messages that have left a subscription's queue but have not been handled. Subscription.mu
// guards it.
type unhandledCount struct {
	isAborted bool // a drain aborted the subscription; messages dropped by Close are not reported
	dropped   int  // messages dropped since the subscription was closed
	current   int  // messages in the run that is being handled

	// isUpperBound is set if current may include handled messages. Messages are counted individually only after
	// Unsubscribe or Topics.Drain, because doing so slows down delivery.
	isUpperBound bool
}

func (x *unhandledCount) advance(dropped int, next *run) {
	x.dropped += dropped
	x.current = 0
	if next != nil {
		x.current = next.lost()
	}
	x.isUpperBound = x.current > 1
}

func (s *Subscription) noteProgress(remaining int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unhandled.current, s.unhandled.isUpperBound = remaining, false
}

func (s *Subscription) countUnhandled() (messages int, isUpperBound bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.unhandled.isAborted {
		// The subscription finished normally, or the user closed it.
		return 0, false
	}
	messages = s.unhandled.dropped + s.unhandled.current + s.unreported
	for _, r := range s.queue {
		messages += r.lost()
	}
	return messages, s.unhandled.isUpperBound
}

// DrainError reports that a Drain timed out or was canceled before the handlers finished. Its message includes
// the number of unhandled messages, counting those whose handlers were interrupted.
type DrainError struct {
	Pattern  string // the pattern of the first affected subscription
	Handlers int    // the number of running handlers that were interrupted
	Err      error  // the context's cause

	subscriptions, messages int
	isUpperBound            bool
}

func (e *DrainError) Error() string {
	which := fmt.Sprintf("%q", e.Pattern)
	if e.subscriptions > 1 {
		which += fmt.Sprintf(" and %d more", e.subscriptions-1)
	}
	left := fmt.Sprintf("%d published messages not handled", e.messages)
	switch {
	case e.messages == 0:
		// A handler was running when the drain timed out, but has finished since.
		left = "its handler has not finished"
	case e.isUpperBound:
		left = "up to " + left
	}
	return fmt.Sprintf("pubsub: drain %s: %s: %v", which, left, e.Err)
}

func (e *DrainError) Unwrap() error { return e.Err }
