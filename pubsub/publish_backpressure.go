package pubsub

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	// stallTime is how long, beyond three round trips, no bytes may move to a peer before Publish stops waiting for it.
	stallTime = time.Second

	// measureEvery is how often the mailbox is asked about a peer, which takes system calls.
	measureEvery = 100 * time.Millisecond

	// spareBytes must be free in the budget for a queue to have room. It is more than an account reserves
	// ahead, which always fits.
	spareBytes = 80 << 10
)

// waiter is a Publish that waits for room. It stands in line at each queue that has had no room for it.
// Later messages leave room for it there, so small ones cannot keep a large one out.
type waiter struct {
	number uint64 // lines are sorted by it
	size   int
	queues []*waitQueue
}

// waitQueue holds the publishers that are blocked because a peer's queue or a group's backlog is full.
type waitQueue struct {
	waiters []*waiter
	bytes   int // of their messages
}

// plan is the route of one message, and the receivers whose copies are dropped.
//
// Room is judged once, with the decision to wait no longer. All queues share the node's budget, so at a second
// look the copy for one receiver could have taken the room that was awaited for the next.
type plan struct {
	*route
	fullPeers  []*peer
	fullGroups []*groupRoute

	isUnconfirmed bool // the topic directory has not named all subscribers of the topic
}

// awaitPlanLocked fills the plan for a message with size bytes of body when there is nothing more to wait for:
// neither interest, nor room. It releases x.mu while it waits. To return the plan would cost a tenth of a Publish.
func (x *publisher) awaitPlanLocked(ctx context.Context, to *plan, h *codec.TopicHead, size int, isAcked bool) error {
	// A topic with a cached route has been checked before.
	if x.knownRouteLocked(h.Topic) == nil {
		if err := CheckTopic(h.Topic); err != nil {
			return err
		}
	}
	if x.node.IsObserver() {
		x.renewLeasesLocked()
	}
	var began, beganSearch time.Time
	var w *waiter
	for {
		err := ctx.Err()
		if x.closed {
			err = ErrClosed
		}
		if err != nil {
			w.leave()
			x.progress.Notify() // the room that was left for it is free
			return err
		}
		x.syncMembersLocked()

		to.isUnconfirmed = x.versionOfLocked(h.Topic) > x.declared.confirmed
		if to.isUnconfirmed {
			if beganSearch.IsZero() {
				beganSearch = time.Now()
			}
			if pause := x.directoryWaitLocked(beganSearch); pause > 0 {
				x.awaitLocked(ctx, pause)
				continue
			}
		}
		if len(x.lacking) > 0 {
			if began.IsZero() {
				began = time.Now()
			}
			if pause := x.interestWaitLocked(began); pause > 0 {
				x.awaitLocked(ctx, pause)
				continue
			}
			x.exemptSilentPeersLocked()
		}

		to.route, to.fullPeers, to.fullGroups = x.routeLocked(h.Topic), nil, nil
		if x.declared.view.IsCutOff && len(to.peers)+len(to.groups)+len(to.downNames) == 0 {
			// Nodes may have subscribed since the homes last answered, so the empty route proves nothing.
			to.isUnconfirmed = true
		}
		var pause time.Duration
		for _, p := range to.peers {
			if x.hasSpaceLocked(p, x.bytesAheadLocked(p, w)) {
				continue
			}
			remaining := x.spaceWaitLocked(p, to.route)
			if remaining <= 0 {
				// The peer has stalled or lags too far. The message waits no longer, and takes any room that is left, even
				// that of earlier waiters.
				if !x.hasSpaceLocked(p, 0) {
					to.fullPeers = append(to.fullPeers, p)
				}
				continue
			}
			w = x.addWaiterLocked(&p.blocked, w, h.Size()+size)
			pause = max(pause, remaining)
		}
		for _, g := range to.groups {
			switch b := x.groups[g.name].backlogOf(g, h, size); {
			case b == nil || isAcked: // Acked messages have a backlog of their own, without a limit
			case x.backlogHasSpaceLocked(b, b.waiters.bytesBefore(w, x.cfg.QueueBytes-b.memory.Held())):
				// The backlog has room for this message, and for those that wait before it.
			case x.linksAreFullLocked(to.route):
				// The network is the limit, so waiting slows the publisher to its pace.
				w = x.addWaiterLocked(&b.waiters, w, h.Size()+size)
				pause = measureEvery // a group's jobs end in any order, and announce no room
			case !x.backlogHasSpaceLocked(b, 0):
				// The members are the limit, or waiting would hold up another receiver.
				to.fullGroups = append(to.fullGroups, g)
			}
		}
		if pause == 0 {
			w.leave()
			return nil
		}
		x.awaitLocked(ctx, pause)
	}
}

// hasSpaceLocked reports whether the queue of p takes a message of any size, beside the bytes of earlier waiters.
func (x *publisher) hasSpaceLocked(p *peer, ahead int) bool {
	return p.unsentBytes+ahead < x.cfg.QueueBytes && p.memory.Fits(ahead+spareBytes)
}

// bytesAheadLocked returns the size of the messages that wait at p before w, or before a new one if w is nil.
// It may stop counting at the size of a queue.
func (x *publisher) bytesAheadLocked(p *peer, w *waiter) (bytes int) {
	isIdle := p.unsentBytes == 0
	if w == nil && !isIdle {
		return p.blocked.bytes
	}
	for _, other := range p.blocked.waiters {
		if w != nil && other.number >= w.number || p.unsentBytes+bytes >= x.cfg.QueueBytes {
			break
		}
		if isIdle && len(other.queues) > 1 {
			continue // it may wait for another queue, and must not leave this one without work
		}
		bytes += other.size
	}
	return bytes
}

// backlogHasSpaceLocked is hasRoom for a backlog of a group.
func (x *publisher) backlogHasSpaceLocked(b *groupBacklog, ahead int) bool {
	return b.memory.Held()+ahead < x.cfg.QueueBytes && b.memory.Fits(ahead+spareBytes)
}

// search returns where w stands in l, or would stand.
func (l *waitQueue) search(w *waiter) (i int, found bool) {
	return slices.BinarySearchFunc(l.waiters, w.number, func(other *waiter, number uint64) int { return cmp.Compare(other.number, number) })
}

// bytesBefore returns the size of the messages that wait in l before w, or before a new one if w is nil.
// It may stop counting at enough.
func (l *waitQueue) bytesBefore(w *waiter, enough int) (bytes int) {
	if w == nil {
		return l.bytes
	}
	i, _ := l.search(w)
	for _, other := range l.waiters[:i] {
		if bytes >= enough {
			break
		}
		bytes += other.size
	}
	return bytes
}

// addWaiterLocked puts w into l unless it stands there, and returns it. If w is nil, it makes one for size bytes.
func (x *publisher) addWaiterLocked(l *waitQueue, w *waiter, size int) *waiter {
	if w == nil {
		w = &waiter{number: x.nextNumberLocked(), size: size}
	}
	if i, found := l.search(w); !found {
		l.waiters = slices.Insert(l.waiters, i, w)
		l.bytes += w.size
		w.queues = append(w.queues, l)
	}
	return w
}

// leave takes w out of all lines. w may be nil.
func (w *waiter) leave() {
	if w == nil {
		return
	}
	for _, l := range w.queues {
		i, _ := l.search(w)
		l.waiters = slices.Delete(l.waiters, i, i+1)
		l.bytes -= w.size
	}
}

// spaceWaitLocked returns how much longer a message on route waits for room at p, if nothing changes.
func (x *publisher) spaceWaitLocked(p *peer, route *route) time.Duration {
	roundTrip := x.roundTripToLocked(p)
	stall := stallTime + 3*roundTrip

	// On a thin link one batch can take many seconds, so moving bytes count as much as an answer.
	// They do not while the batches keep failing: then they are other traffic.
	if time.Since(p.moved) > stall/2 && time.Since(p.progressRead) >= measureEvery && time.Now().After(p.failingUntil) {
		p.progressRead = time.Now()
		p.moved = later(p.moved, x.mail.LastProgressOf(p.name, protocol.TopicPubsub))
	}
	remaining := stall - time.Since(p.moved)
	if remaining > 0 {
		remaining = min(remaining, stall/4) // so that it asks the kernel in time
	}

	// Waiting sets the pace for all receivers of the message. That is right if the publisher's own link is
	// the limit, and wrong if one subscriber's is.
	if x.cfg.MaxLag > 0 && x.anotherKeepsUpLocked(p, route) {
		remaining = min(remaining, x.cfg.MaxLag+4*roundTrip-p.lag())
	}
	return remaining
}

// roundTripToLocked returns the recent round trip to p, or 0.
func (x *publisher) roundTripToLocked(p *peer) time.Duration {
	if p.roundTrip == 0 || time.Since(p.roundTripRead) >= measureEvery {
		p.roundTripRead = time.Now()
		p.roundTrip = x.mail.RoundTrip(p.name)
	}
	return p.roundTrip
}

// anotherKeepsUpLocked reports whether waiting for slow would hold up another node or a group of route.
// This node's own subscriptions do not count, or a thin link would never slow its publisher.
func (x *publisher) anotherKeepsUpLocked(slow *peer, route *route) bool {
	isRemote := func(p *peer) bool { return p != slow && p.instance != x.self() }
	for _, p := range route.peers {
		if isRemote(p) && p.lag() < x.cfg.MaxLag/2 && x.hasSpaceLocked(p, 0) {
			return true
		}
	}
	for _, g := range route.groups {
		q := x.groups[g.name]
		if slices.ContainsFunc(g.members, isRemote) && (q == nil || q.fullest() < x.cfg.QueueBytes/8) {
			return true
		}
	}
	return false
}

// linksAreFullLocked reports whether the links to all remote receivers of route are full, so that a message waits for
// a group's full backlog. A group whose members are slow drops at once, as a slow subscription does. So does one
// whose wait would hold up a receiver with a free link.
func (x *publisher) linksAreFullLocked(route *route) bool {
	receivers := slices.Clone(route.peers)
	for _, g := range route.groups {
		receivers = append(receivers, g.members...)
	}
	receivers = slices.DeleteFunc(receivers, func(p *peer) bool { return p.instance == x.self() })
	return len(receivers) > 0 && !slices.ContainsFunc(receivers, func(p *peer) bool { return !x.linkIsFullLocked(p) })
}

// linkIsFullLocked reports whether the link to p was full lately. TCP empties it now and then.
func (x *publisher) linkIsFullLocked(p *peer) bool {
	if time.Since(p.fullRead) >= measureEvery {
		p.fullRead = time.Now()
		if x.mail.LinkIsFull(p.name) {
			p.full = p.fullRead
		}
	}
	return time.Since(p.full) < stallTime+3*x.roundTripToLocked(p)
}
