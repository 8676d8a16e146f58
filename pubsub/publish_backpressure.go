package pubsub

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	// stallTime is how long, in addition to three round trips, a peer's connection may make no progress before
	// Publish stops waiting for it.
	stallTime = time.Second

	// measureEvery limits how often a peer's connection statistics are read, because that takes system calls.
	measureEvery = 100 * time.Millisecond

	// A non-empty queue accepts a message only if the memory budget would let the queue grow by spareBytes. The value
	// must exceed what a budget.Account reserves in advance, or the check would always pass.
	spareBytes = 80 << 10
)

var errWouldWait = errors.New("the message would have to wait")

// A waiter is a Publish call that is blocked on full queues. It joins the waitQueue of each queue that had no space
// for it. Later messages leave space for earlier waiters, so small messages cannot starve a large one.
type waiter struct {
	number uint64 // determines the order in each waitQueue
	size   int
	queues []*waitQueue
}

// waitQueue holds the Publish calls that are blocked because a peer's queue or a group's backlog is full.
type waitQueue struct {
	waiters []*waiter
	bytes   int // total size of the waiters' messages
}

// A plan is the route of one message, together with the receivers whose copies are dropped because their queues are
// full.
//
// Free space is checked only once, when Publish decides to stop waiting. All queues share the node's memory budget,
// so a second check could find that one receiver's copy had used the space intended for the next.
type plan struct {
	*route
	fullPeers  []*peer
	fullGroups []*groupRoute

	mustNotWait bool // an input: fail with errWouldWait instead of waiting

	isUnconfirmed bool  // the topic directory has not reported all subscribers of the topic
	notJoined     error // set if this node has reached none of its seeds
}

// awaitPlanLocked waits until the peers' subscriptions have been fetched and the queues have space, or those waits time
// out. It then stores the plan for a message of size bytes in *to. It releases x.mu while it waits. Returning the plan
// instead would slow Publish down by 10%.
func (x *publisher) awaitPlanLocked(ctx context.Context, to *plan, h *wirefmt.TopicHead, size int, isAcked bool) error {
	// A topic with a cached route has already been validated.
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
	var err error
	sleep := func(pause time.Duration) {
		if to.mustNotWait {
			err = errWouldWait
		} else {
			x.awaitLocked(ctx, pause)
		}
	}
	for {
		err = cmp.Or(err, ctx.Err())
		if x.closed {
			err = ErrClosed
		}
		if err != nil {
			w.leave()
			x.progress.Notify() // later waiters can use the space that was reserved for w
			return err
		}
		to.notJoined = x.node.CheckJoined()
		x.syncMembersLocked()

		to.isUnconfirmed = x.versionOfLocked(h.Topic) > x.declared.confirmed
		if to.isUnconfirmed {
			if beganSearch.IsZero() {
				beganSearch = time.Now()
			}
			if pause := x.directoryWaitLocked(beganSearch); pause > 0 {
				sleep(pause)
				continue
			}
		}
		if len(x.lacking) > 0 {
			if began.IsZero() {
				began = time.Now()
			}
			if pause := x.interestWaitLocked(began); pause > 0 {
				sleep(pause)
				continue
			}
			x.exemptSilentPeersLocked()
		}

		to.route, to.fullPeers, to.fullGroups = x.routeLocked(h.Topic), nil, nil
		if x.declared.view.IsCutOff && len(to.peers)+len(to.groups)+len(to.downNames) == 0 {
			// This leaf has no home, so it may have missed new subscribers. Do not trust an empty route.
			to.isUnconfirmed = true
		}
		var pause time.Duration
		for _, p := range to.peers {
			if x.hasSpaceLocked(p, x.bytesAheadLocked(p, w)) {
				continue
			}
			remaining := x.spaceWaitLocked(p, to.route)
			if remaining <= 0 {
				// The peer has stalled or is too far behind, so stop waiting. Drop its copy only if the queue is full,
				// ignoring the space reserved for earlier waiters.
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
			case b == nil || isAcked: // Acked messages have a separate, unlimited backlog
			case x.backlogHasSpaceLocked(b, b.waiters.bytesBefore(w, x.cfg.QueueBytes-b.memory.Held())):
			case x.deservesWaitLocked(b, to.route) || x.linksAreFullLocked(to.route):
				w = x.addWaiterLocked(&b.waiters, w, h.Size()+size)
				pause = measureEvery // poll, because nothing signals a stall
			case !x.backlogHasSpaceLocked(b, 0):
				// Drop the copy: the members have stalled, or waiting would delay another receiver.
				to.fullGroups = append(to.fullGroups, g)
			}
		}
		if pause == 0 {
			w.leave()
			return nil
		}
		sleep(pause)
	}
}

// hasSpaceLocked reports whether the queue of p can accept another message. ahead is the number of bytes reserved for
// earlier waiters.
func (x *publisher) hasSpaceLocked(p *peer, ahead int) bool {
	return p.unsentBytes+ahead < x.cfg.QueueBytes && p.memory.Fits(ahead+spareBytes)
}

// bytesAheadLocked returns the total size of the messages that wait for p ahead of w, or ahead of a new waiter if w
// is nil. It may stop counting at Config.QueueBytes.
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
			// other is also blocked on another queue, so reserving space for it would leave p's queue empty.
			continue
		}
		bytes += other.size
	}
	return bytes
}

func (x *publisher) backlogHasSpaceLocked(b *groupBacklog, ahead int) bool {
	return b.memory.Held()+ahead < x.cfg.QueueBytes && b.memory.Fits(ahead+spareBytes)
}

func (l *waitQueue) search(w *waiter) (i int, found bool) {
	return slices.BinarySearchFunc(l.waiters, w.number, func(other *waiter, number uint64) int { return cmp.Compare(other.number, number) })
}

// bytesBefore returns the total size of the messages in l ahead of w, or ahead of a new waiter if w is nil. It may
// stop counting once the total reaches enough.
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

// addWaiterLocked adds w to l and returns w. If w is nil, it creates a waiter for size bytes.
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

// spaceWaitLocked returns how long Publish should wait for space in the queue of p before checking again. Zero or less
// means that Publish should stop waiting.
func (x *publisher) spaceWaitLocked(p *peer, route *route) time.Duration {
	roundTrip := x.roundTripToLocked(p)
	stall := stallTime + 3*roundTrip

	// On a low-bandwidth link one batch can take many seconds, so any bytes transferred count as progress. They do not
	// count while batches to p keep failing, because the bytes then belong to other traffic.
	if time.Since(p.lastProgress) > stall/2 && time.Since(p.progressRead) >= measureEvery && time.Now().After(p.failingUntil) {
		p.progressRead = time.Now()
		p.lastProgress = later(p.lastProgress, friend.Of(x.mail).LastProgressOf(p.name, protocol.TopicPubsub))
	}
	remaining := stall - time.Since(p.lastProgress)
	if remaining > 0 {
		remaining = min(remaining, stall/4) // wake up early to check the connection for progress again
	}

	// Waiting for p also delays the message's other receivers. If one of them is keeping up, the bottleneck is p rather
	// than this node's link, so wait only until p is Config.MaxLag behind.
	if x.cfg.MaxLag > 0 && x.anotherKeepsUpLocked(p, route) {
		remaining = min(remaining, x.cfg.MaxLag+4*roundTrip-p.lag())
	}
	return remaining
}

// roundTripToLocked returns a recent round-trip time to p, or 0 if it is unknown.
func (x *publisher) roundTripToLocked(p *peer) time.Duration {
	if p.roundTrip == 0 || time.Since(p.roundTripRead) >= measureEvery {
		p.roundTripRead = time.Now()
		p.roundTrip = friend.Of(x.mail).RoundTrip(p.name)
	}
	return p.roundTrip
}

// anotherKeepsUpLocked reports whether a receiver on route other than slow is keeping up, and would be delayed if
// Publish waited. Local subscriptions, and group members on slow itself, count only against slow subscribers, because
// otherwise a low-bandwidth link would never apply backpressure.
func (x *publisher) anotherKeepsUpLocked(slow *peer, route *route) bool {
	counts := func(p *peer) bool { return p != slow && (p.instance != x.self() || slow.isHeld()) }
	for _, p := range route.peers {
		if counts(p) && p.lag() < x.cfg.MaxLag/2 && x.hasSpaceLocked(p, 0) {
			return true
		}
	}
	for _, g := range route.groups {
		q := x.groups[g.name]
		if (slow.isHeld() || slices.ContainsFunc(g.members, counts)) && (q == nil || q.fullest() < x.cfg.QueueBytes/8) {
			return true
		}
	}
	return false
}

// deservesWaitLocked reports whether the members of a full backlog are working it off, and are not delaying another
// receiver on route by more than Config.MaxLag.
func (x *publisher) deservesWaitLocked(b *groupBacklog, route *route) bool {
	oldest := b.waiting.Front()
	isAlone := len(route.peers)+len(route.groups) == 1
	mayLag := isAlone || x.cfg.MaxLag < 0 || oldest == nil || time.Since(oldest.Value.(*groupJob).created) < x.cfg.MaxLag
	return mayLag && time.Since(b.lastTaken) < handlerStall
}

// linksAreFullLocked reports whether the links to all remote receivers of route are saturated. The network is then the
// bottleneck, so waiting for a group's full backlog delays nobody.
func (x *publisher) linksAreFullLocked(route *route) bool {
	receivers := slices.Clone(route.peers)
	for _, g := range route.groups {
		receivers = append(receivers, g.members...)
	}
	receivers = slices.DeleteFunc(receivers, func(p *peer) bool { return p.instance == x.self() })
	return len(receivers) > 0 && !slices.ContainsFunc(receivers, func(p *peer) bool { return !x.linkIsFullLocked(p) })
}

// linkIsFullLocked reports whether the link to p was saturated recently. A single sample is not enough, because TCP
// occasionally drains its buffer.
func (x *publisher) linkIsFullLocked(p *peer) bool {
	if time.Since(p.fullRead) >= measureEvery {
		p.fullRead = time.Now()
		if friend.Of(x.mail).LinkIsFull(p.name) {
			p.full = p.fullRead
		}
	}
	return time.Since(p.full) < stallTime+3*x.roundTripToLocked(p)
}
