package pubsub

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
)

// This file implements the first phase of a drain, in which subscriptions receive only messages that their own node
// publishes.

// maxRounds limits how many times a drain waits for handlers that publish to each other. Without a limit, handlers that
// never stop publishing would block shutdown.
const maxRounds = 16

// A localDrain waits during shutdown until no handler on this node can publish to the node's subscriptions any more.
type localDrain struct {
	*subscriber
	subs          []*Subscription
	othersAreIdle func() bool              // checks the node's handlers outside this package
	consumed      map[*Subscription]uint64 // each subscription's pushed count when its awaitConsumer was last called
}

func (x *localDrain) settle(ctx context.Context) {
	if x.round(ctx) {
		return
	}
	// The handlers that were busy when the shutdown began have finished, but more work has appeared. Spend at most half
	// of the remaining time on it, so that the queues can still be emptied if handlers publish forever.
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	for range maxRounds - 1 {
		if x.round(ctx) {
			return
		}
	}
}

// round waits for the node's current work, and reports whether that work finished without creating more.
func (x *localDrain) round(ctx context.Context) (isIdle bool) {
	x.poll(ctx, x.othersAreIdle)
	published := x.pub.countPublished()
	x.pub.flushToSelf(ctx)
	x.awaitQueued(ctx)
	return x.othersAreIdle() && x.pub.countPublished() == published
}

func (x *localDrain) awaitQueued(ctx context.Context) {
	queued := make([]uint64, len(x.subs))
	for i, s := range x.subs {
		queued[i] = s.countPushed()
	}
	for i, s := range x.subs {
		x.poll(ctx, func() bool {
			return s.ctx.Err() != nil || !x.pub.hasJobsForSelf(s.group) && s.hasFinished(queued[i])
		})
		if s.awaitConsumer != nil && x.consumed[s] < queued[i] && ctx.Err() == nil {
			s.awaitConsumer(ctx)
			x.consumed[s] = queued[i]
		}
	}
}

// poll waits until isMet returns true, all subscriptions are closed or ctx is done. Unlike signaling, polling adds no
// overhead to normal operation.
func (x *localDrain) poll(ctx context.Context, isMet func() bool) {
	isOpen := func(s *Subscription) bool { return s.ctx.Err() == nil }
	backoff := await.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}
	for ctx.Err() == nil && slices.ContainsFunc(x.subs, isOpen) && !isMet() {
		x.leaveSharedGroups()
		backoff.Sleep(ctx)
	}
}

func (x *localDrain) leaveSharedGroups() {
	for _, s := range x.subs {
		if s.group != "" && !s.withdrawn.Load() && x.pub.hasOtherMember(s.selector) && !x.pub.hasJobsForSelf(s.group) {
			x.withdraw(s)
		}
	}
}

func (s *Subscription) countPushed() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pushed
}

func (s *Subscription) hasFinished(runs uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	unfinished := len(s.queue) + min(s.unhandled.current, 1)
	return s.running == 0 && s.pushed-uint64(unfinished) >= runs
}

func (x *publisher) countPublished() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.stats.Published
}

func (x *publisher) hasOtherMember(s selector) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range x.peers {
		if p.presence == alive && p.instance != x.self() && p.selectors[s] != 0 {
			return true
		}
	}
	return false
}

// closeToSelf makes further local publishes to subs fail, because the shutdown is about to close those subscriptions.
func (x *publisher) closeToSelf(subs []*Subscription) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.ended == nil {
		x.ended = new(pattern.Index[selector])
	}
	for _, s := range subs {
		if s.withdrawn.Load() { // already unsubscribed by the user or by leaveSharedGroups
			continue
		}
		for _, sel := range s.selectors() {
			x.ended.Add(sel.pattern, sel)
		}
	}
	x.routesChangedLocked()
}

func (x *publisher) excludeEndedLocked(r *route) {
	r.peers = slices.DeleteFunc(r.peers, func(p *peer) bool { return p.instance == x.self() })
	for s := range x.ended.Matching(r.topic) {
		hasMember := slices.ContainsFunc(r.groups, func(g *groupRoute) bool { return g.name == s.group })
		if !hasMember && !slices.Contains(r.ended, s.group) {
			r.ended = append(r.ended, s.group)
		}
	}
}
