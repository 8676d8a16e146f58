package pubsub

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/unicast"
)

// A node holds back a batch for which a subscription's queue has no room. The publisher's own queue then fills, and its
// Publish calls block. A held batch also delays the publisher's messages for the node's other subscriptions, so a
// subscription that is too slow drops its oldest messages instead.

const (
	// handlerStall is how long handlers may finish no message before nobody waits for them.
	handlerStall = 2 * time.Second

	// maxHold is how long a node holds a batch before it rejects the batch with errHeld. That tells the publisher, well
	// within its stallTime, that the node is working.
	maxHold = 400 * time.Millisecond

	// finalQueues is how many times its usual size a queue may reach with the batches of a publisher that is shutting
	// down. That fits the publisher's own queue, and the messages that were waiting for it.
	finalQueues = 3
)

var errHeld = fmt.Errorf("%w: %s", unicast.ErrBusy, wiretext.CatchingUp)

// pacing is what a Subscription records to decide whether batches wait for it. Subscription.mu guards it.
type pacing struct {
	isLagging  bool      // it has dropped messages, and has not emptied its queue since
	started    uint64    // Subscription.started at the time progressed
	progressed time.Time // when it was last seen to be idle or to have started a message
}

// awaitRoomLocked waits until no subscription holds c back, or fails with errHeld. It releases x.mu while it waits.
func (x *subscriber) awaitRoomLocked(ctx context.Context, from string, f *feed, c *peerCall, arrived time.Time) error {
	reject := func() error {
		f.held = max(f.held, c.Number)
		x.advanced.Notify()
		return errHeld
	}
	if c.Previous > f.latest { // its predecessor was rejected
		return reject()
	}
	size := 0
	for _, r := range c.runs {
		size += r.maxCost()
	}
	if x.memory.Held()+size <= x.cfg.QueueBytes { // no queue can be full
		return nil
	}
	// A publisher that stops while it is held back loses messages that no subscriber can count, and an outdated one does
	// not say that it is stopping.
	if c.Op == wirefmt.TopicFinalBatch || x.node.IsOutdated(from) {
		return nil
	}
	for end := arrived.Add(maxHold); ; {
		dequeued := x.dequeued.Next()
		if c.Number <= f.latest || !x.isHeldLocked(c, size) {
			return nil
		}
		if time.Now().After(end) || ctx.Err() != nil {
			return reject()
		}
		x.mu.Unlock()
		wait(ctx, dequeued, max(time.Until(end), time.Millisecond))
		x.mu.Lock()
	}
}

func (x *subscriber) isHeldLocked(c *peerCall, size int) bool {
	var subs []*Subscription
	now := time.Now()
	for _, r := range c.runs {
		subs = x.appendMatchingLocked(subs[:0], r)
		for _, s := range subs {
			lag, needsTime := s.needsTime(size, now)
			if needsTime && (x.cfg.MaxLag < 0 || lag < x.cfg.MaxLag || !s.isUntrusted && !x.anotherKeepsUpLocked(s, now)) {
				return true
			}
		}
	}
	return false
}

// anotherKeepsUpLocked reports whether a subscription other than slow is keeping up. Its messages could be waiting behind
// those for slow, whatever their topic.
func (x *subscriber) anotherKeepsUpLocked(slow *Subscription, now time.Time) bool {
	for _, e := range x.entries {
		for _, s := range e.subs {
			if lag, _ := s.needsTime(0, now); s != slow && s.group == "" && lag < x.cfg.MaxLag/2 {
				return true
			}
		}
	}
	return false
}

// needsTime reports whether s lacks room for size bytes, and is working to make some. lag is the age of its oldest queued
// message.
func (s *Subscription) needsTime(size int, now time.Time) (lag time.Duration, _ bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noteStartedLocked(now)
	if len(s.queue) == 0 {
		return 0, false
	}
	isFull := s.bytes+size > s.t.cfg.QueueBytes
	return now.Sub(s.queue[0].arrived), isFull && !s.pacing.isLagging && now.Sub(s.pacing.progressed) < handlerStall
}

func (s *Subscription) noteStartedLocked(now time.Time) {
	if started := s.started.Load(); len(s.queue) == 0 {
		s.pacing = pacing{started: started, progressed: now}
	} else if started != s.pacing.started {
		s.pacing.started, s.pacing.progressed = started, now
	}
}
