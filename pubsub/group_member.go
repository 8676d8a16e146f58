package pubsub

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/unicast"
)

// groupEntryLocked returns the most specific entry of group for topic, or nil. x.mu is held.
func (x *subscriber) groupEntryLocked(group, topic string) (best *entry) {
	for e := range x.index.Matching(topic) {
		if group != "" && e.group == group && (best == nil || pattern.Compare(e.pattern, best.pattern) < 0) {
			best = e
		}
	}
	return best
}

// Slots implements unicast.Limiter.
func (x *subscriber) Slots(group, topic string) *unicast.Slots {
	x.mu.Lock()
	defer x.mu.Unlock()
	if e := x.groupEntryLocked(group, topic); e != nil {
		return e.slots
	}
	return nil
}

// occupy returns a free member of group, and counts one more message as running there.
func (x *subscriber) occupy(from, group, topic string) (*Subscription, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	e := x.groupEntryLocked(group, topic)
	if e == nil || x.ended && from != x.node.Name() {
		// The publisher has not heard yet that the subscription has ended, or that this node is stopping.
		return nil, unicast.ErrNoListener
	}
	for range e.subs {
		e.next = (e.next + 1) % len(e.subs)
		s := e.subs[e.next]
		s.mu.Lock()
		free := s.running < s.parallel
		if free {
			s.running++
		}
		s.mu.Unlock()
		if free {
			return s, nil
		}
	}
	return nil, unicast.ErrBusy
}

// limitHandler returns the context of a handler that begins now. asked is the limit of the job's publisher, or 0.
func (x *subscriber) limitHandler(ctx context.Context, asked time.Duration) *timeout.Context {
	own := cmp.Or(x.cfg.GroupTimeout, timeout.Default)
	if asked > 0 && (own < 0 || asked < own) {
		return timeout.Start(ctx, "the publisher's pubsub.Config.GroupTimeout", asked)
	}
	return timeout.Start(ctx, "pubsub.Config.GroupTimeout", own)
}

// serveJob runs a handler of the group in the slot that the mailbox holds for the job.
func (x *subscriber) serveJob(ctx context.Context, from string, c *peerCall) ([]byte, error) {
	r := c.runs[0]
	r.from = from
	if !x.allows(ctx, r) {
		x.count.forbidden.Add(1)
		return nil, statusError{unicast.ErrForbidden, codec.StatusForbidden}
	}
	s, err := x.occupy(from, unicast.GroupOf(ctx), r.Topic)
	if err != nil {
		return nil, err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
		if s.withdrawn.Load() {
			s.wake() // Drain waits for the last handler
		}
	}()
	limited := x.limitHandler(ctx, c.Timeout)
	defer limited.Cancel(nil)
	defer context.AfterFunc(s.ctx, func() { limited.Cancel(nil) })()
	if !s.borrows {
		r.Bodies = bytes.Clone(r.Bodies)
	}
	s.lagged(int(c.Number))
	if r.Kind == codec.TopicGap {
		// The job is a notice, which only brings the count of dropped messages.
		return nil, nil
	}
	_, err = s.handle(limited, r)
	skipped := errors.Is(err, ErrSkip) || errors.Is(err, ErrUnseen)
	switch { // another member gets a skipped message
	case skipped && c.To == codec.TopicJobReportsSkip:
		// A reply, unlike a rejection, tells the publisher that its count of dropped messages has arrived.
		return []byte{codec.TopicJobSkipped}, nil
	case err == errUnsubscribed || errors.Is(err, ErrSkip):
		return nil, unicast.ErrBusy
	case skipped:
		// The handler has returned ErrUnseen, and its text may say why.
		return nil, fmt.Errorf("%w: %v", unicast.ErrBusy, err)
	}
	x.count.received.Add(1)
	return nil, handlerError(ctx, err)
}
