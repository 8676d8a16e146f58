package pubsub

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// groupEntryLocked returns the entry of group whose pattern matches topic most specifically, or nil. x.mu is held.
func (x *subscriber) groupEntryLocked(group, topic string) (best *entry) {
	for e := range x.index.Matching(topic) {
		if group != "" && e.group == group && (best == nil || pattern.Compare(e.pattern, best.pattern) < 0) {
			best = e
		}
	}
	return best
}

func (x *subscriber) Slots(group, topic string) *unicast.Slots {
	x.mu.Lock()
	defer x.mu.Unlock()
	if e := x.groupEntryLocked(group, topic); e != nil {
		return e.slots
	}
	return nil
}

// occupy picks a subscription of group that has a free slot, in round-robin order, and increments its count of
// running handlers.
func (x *subscriber) occupy(from, group, topic string) (*Subscription, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	e := x.groupEntryLocked(group, topic)
	if e == nil || x.ended && from != x.node.Name() {
		// The publisher has not yet learned that the subscription is closed or that this node is shutting down.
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

// limitHandler returns a context with the timeout for a group handler. asked is the publisher's timeout, or 0 if it
// set none.
func (x *subscriber) limitHandler(ctx context.Context, asked time.Duration) *timeout.Context {
	own := cmp.Or(x.cfg.GroupTimeout, timeout.Default)
	if asked > 0 && (own < 0 || asked < own) {
		return timeout.Start(ctx, "the publisher's pubsub.Config.GroupTimeout", asked)
	}
	return timeout.Start(ctx, "pubsub.Config.GroupTimeout", own)
}

// serveJob runs a group handler for a job. The Messenger has already acquired a slot for it.
func (x *subscriber) serveJob(ctx context.Context, from string, c *peerCall) ([]byte, error) {
	r := c.runs[0]
	r.from = from
	if !x.allows(ctx, r) {
		x.count.forbidden.Add(1)
		return nil, statusError{unicast.ErrForbidden, wirefmt.StatusForbidden}
	}
	s, err := x.occupy(from, wiring.OriginOf(ctx).Group, r.Topic)
	if err != nil {
		return nil, err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
		if s.withdrawn.Load() {
			s.wake() // Drain may be waiting for this handler
		}
	}()
	limited := x.limitHandler(ctx, c.Timeout)
	defer limited.Cancel(nil)
	defer context.AfterFunc(s.ctx, func() { limited.Cancel(nil) })()
	if !s.borrows {
		r.Bodies = bytes.Clone(r.Bodies)
	}
	s.lagged(int(c.Number))
	if r.Kind == wirefmt.TopicGap {
		return nil, nil
	}
	_, err = s.handle(limited, r)
	skipped := errors.Is(err, ErrSkip) || errors.Is(err, ErrUnseen)
	switch { // returning ErrBusy or TopicJobSkipped makes the publisher try another member
	case skipped && c.To == wirefmt.TopicJobReportsSkip:
		// Unlike a rejection, a reply confirms to the publisher that its count of dropped messages has arrived.
		return []byte{wirefmt.TopicJobSkipped}, nil
	case err == errUnsubscribed || errors.Is(err, ErrSkip):
		return nil, unicast.ErrBusy
	case skipped:
		// The handler returned ErrUnseen. Include the error's text, which may give the reason.
		return nil, fmt.Errorf("%w: %v", unicast.ErrBusy, err)
	}
	x.count.received.Add(1)
	return nil, handlerError(ctx, err)
}
