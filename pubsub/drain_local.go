package pubsub

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
)

// This file has the first part of a drain, in which the subscriptions get only what their own node publishes.

// maxRounds bounds a chain of handlers that publish for each other during a stop. Nothing tells their
// messages from those of a publisher that never pauses.
const maxRounds = 16

// localDrain follows the subscriptions of a stopping node until no handler can publish for them.
type localDrain struct {
	*subscriber
	subs          []*Subscription
	othersAreIdle func() bool              // the node's handlers outside of this package
	consumed      map[*Subscription]uint64 // the runs for which awaitConsumer was called
}

// settle returns when the node has come to rest, shows no sign of doing so, or ctx ends.
func (x *localDrain) settle(ctx context.Context) {
	if x.round(ctx) {
		return
	}
	// The work from before the stop is done. If publishing never ends, the queues need the other half.
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	for range maxRounds - 1 {
		if x.round(ctx) {
			return
		}
	}
}

// round waits for the work that the node has now, and reports whether that has made no further work.
func (x *localDrain) round(ctx context.Context) (isIdle bool) {
	x.poll(ctx, x.othersAreIdle)
	published := x.pub.countPublished()
	x.pub.flushToSelf(ctx)
	x.awaitQueued(ctx)
	return x.othersAreIdle() && x.pub.countPublished() == published
}

// awaitQueued waits until the subscriptions have handled what they have now.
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

// poll waits for a condition, which costs a running node nothing. It returns early if no subscription is left.
func (x *localDrain) poll(ctx context.Context, isMet func() bool) {
	isOpen := func(s *Subscription) bool { return s.ctx.Err() == nil }
	backoff := await.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}
	for ctx.Err() == nil && slices.ContainsFunc(x.subs, isOpen) && !isMet() {
		x.leaveSharedGroups()
		backoff.Sleep(ctx)
	}
}

// leaveSharedGroups withdraws the members of groups whose messages another node can take.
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

// hasFinished reports whether so many runs are handled or dropped, and no message of a group is at a handler.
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

// hasOtherMember reports whether another live node is known to have s.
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

// closeToSelf makes further messages fail for subs, which the stop is about to end.
func (x *publisher) closeToSelf(subs []*Subscription) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.ended == nil {
		x.ended = new(pattern.Index[selector])
	}
	for _, s := range subs {
		if s.withdrawn.Load() { // by its user, or in favour of another member
			continue
		}
		for _, sel := range s.selectors() {
			x.ended.Add(sel.pattern, sel)
		}
	}
	x.routesChangedLocked()
}

// excludeEndedLocked moves the receivers that the stop has ended into r.ended.
func (x *publisher) excludeEndedLocked(r *route) {
	r.peers = slices.DeleteFunc(r.peers, func(p *peer) bool { return p.instance == x.self() })
	for s := range x.ended.Matching(r.topic) {
		hasMember := slices.ContainsFunc(r.groups, func(g *groupRoute) bool { return g.name == s.group })
		if !hasMember && !slices.Contains(r.ended, s.group) {
			r.ended = append(r.ended, s.group)
		}
	}
}
