package pubsub

import (
	"cmp"
	"context"
	"slices"
	"time"
)

const (
	// stallTime is how long, beyond three round trips, no bytes may move to a peer before Publish stops waiting for it.
	stallTime = time.Second

	// measureEvery is how often the mailbox is asked about a peer, which takes system calls.
	measureEvery = 100 * time.Millisecond
)

// waiter is a Publish that waits for room. It stands in line at each peer that has had no room for it.
// Later messages leave room for it there, so small ones cannot keep a large one out.
type waiter struct {
	number uint64 // lines are sorted by it
	size   int
	lines  []*peer
}

// awaitRoute returns the route of topic when there is nothing more to wait for: neither interest,
// nor room for size bytes. It releases x.mu while it waits.
func (x *publisher) awaitRoute(ctx context.Context, topic string, size int) (*route, error) {
	if x.routes[topic] == nil {
		if err := CheckTopic(topic); err != nil {
			return nil, err
		}
	}
	if x.node.IsObserver() {
		x.renewLeases()
	}
	var began time.Time
	var w *waiter
	for {
		err := ctx.Err()
		if x.closed {
			err = ErrClosed
		}
		if err != nil {
			w.leave()
			x.progress.Ring() // the room that was left for it is free
			return nil, err
		}
		x.followMembers()

		if len(x.lacking) > 0 {
			if began.IsZero() {
				began = time.Now()
			}
			if pause := x.interestPause(began); pause > 0 {
				x.await(ctx, pause)
				continue
			}
			x.excuse()
		}

		route := x.route(topic)
		var pause time.Duration
		for _, p := range route.peers {
			if x.hasRoom(p, x.bytesAhead(p, w)) {
				continue
			}
			patience := x.patience(p, route)
			if patience <= 0 {
				continue
			}
			if w == nil {
				w = &waiter{number: x.nextNumber(), size: size}
			}
			w.enter(p)
			pause = max(pause, patience)
		}
		if x.groupWaitsForLink(route, size) {
			pause = measureEvery // a group's jobs end in any order, and announce no room
		}
		if pause == 0 {
			w.leave()
			return route, nil
		}
		x.await(ctx, pause)
	}
}

// hasRoom reports whether the queue of p takes a message of any size, beside the bytes of earlier waiters.
func (x *publisher) hasRoom(p *peer, ahead int) bool {
	const spare = 80 << 10 // more than an account reserves ahead, which always fits
	return p.unsentBytes+ahead < x.cfg.QueueBytes && p.memory.Fits(ahead+spare)
}

// bytesAhead returns the size of the messages that wait at p before w, or before a new one if w is nil.
// It may stop counting at the size of a queue.
func (x *publisher) bytesAhead(p *peer, w *waiter) (bytes int) {
	isIdle := p.unsentBytes == 0
	if w == nil && !isIdle {
		return p.waitingBytes
	}
	for _, other := range p.line {
		if w != nil && other.number >= w.number || p.unsentBytes+bytes >= x.cfg.QueueBytes {
			break
		}
		if isIdle && len(other.lines) > 1 {
			continue // it may wait for another peer, and must not leave this one without work
		}
		bytes += other.size
	}
	return bytes
}

func (w *waiter) place(p *peer) (i int, found bool) {
	return slices.BinarySearchFunc(p.line, w.number, func(other *waiter, number uint64) int { return cmp.Compare(other.number, number) })
}

// enter puts w into the line at p, unless it stands there.
func (w *waiter) enter(p *peer) {
	if i, found := w.place(p); !found {
		p.line = slices.Insert(p.line, i, w)
		p.waitingBytes += w.size
		w.lines = append(w.lines, p)
	}
}

// leave takes w out of all lines. w may be nil.
func (w *waiter) leave() {
	if w == nil {
		return
	}
	for _, p := range w.lines {
		i, _ := w.place(p)
		p.line = slices.Delete(p.line, i, i+1)
		p.waitingBytes -= w.size
	}
}

// patience returns how much longer a message on route waits for room at p, if nothing changes.
func (x *publisher) patience(p *peer, route *route) time.Duration {
	roundTrip := x.roundTripTo(p)
	stall := stallTime + 3*roundTrip

	// On a thin link one batch can take many seconds, so moving bytes count as much as an answer.
	// They do not while the batches keep failing: then they are other traffic.
	if time.Since(p.moved) > stall/2 && time.Since(p.progressRead) >= measureEvery && time.Now().After(p.failingUntil) {
		p.progressRead = time.Now()
		p.moved = later(p.moved, x.mail.LastProgressOf(p.name, reservedTopic))
	}
	patience := stall - time.Since(p.moved)
	if patience > 0 {
		patience = min(patience, stall/4) // so that it asks the kernel in time
	}

	// Waiting sets the pace for all receivers of the message. That is right if the publisher's own link is
	// the limit, and wrong if one subscriber's is.
	if x.cfg.MaxLag > 0 && x.anotherKeepsUp(p, route) {
		patience = min(patience, x.cfg.MaxLag+4*roundTrip-p.lag())
	}
	return patience
}

// roundTripTo returns the recent round trip to p, or 0.
func (x *publisher) roundTripTo(p *peer) time.Duration {
	if p.roundTrip == 0 || time.Since(p.roundTripRead) >= measureEvery {
		p.roundTripRead = time.Now()
		p.roundTrip = x.mail.RoundTrip(p.name)
	}
	return p.roundTrip
}

// anotherKeepsUp reports whether waiting for slow would hold up another node or a group of route.
// This node's own subscriptions do not count, or a thin link would never slow its publisher.
func (x *publisher) anotherKeepsUp(slow *peer, route *route) bool {
	isRemote := func(p *peer) bool { return p != slow && p.instance != x.self() }
	for _, p := range route.peers {
		if isRemote(p) && p.lag() < x.cfg.MaxLag/2 && x.hasRoom(p, 0) {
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

// groupWaitsForLink reports whether a message of size bytes would be dropped for a group only because this node's
// link is too thin. A group whose members are slow drops at once, as a slow subscription does. So does one
// whose wait would hold up a receiver with a free link.
func (x *publisher) groupWaitsForLink(route *route, size int) bool {
	isFull := func(g *groupRoute) bool { return x.groups[g.name].isFullFor(g, size) }
	if !slices.ContainsFunc(route.groups, isFull) {
		return false
	}
	receivers := slices.Clone(route.peers)
	for _, g := range route.groups {
		receivers = append(receivers, g.members...)
	}
	receivers = slices.DeleteFunc(receivers, func(p *peer) bool { return p.instance == x.self() })
	return len(receivers) > 0 && !slices.ContainsFunc(receivers, func(p *peer) bool { return !x.linkIsFull(p) })
}

// linkIsFull reports whether the link to p was full lately. TCP empties it now and then.
func (x *publisher) linkIsFull(p *peer) bool {
	if time.Since(p.fullRead) >= measureEvery {
		p.fullRead = time.Now()
		if x.mail.LinkIsFull(p.name) {
			p.full = p.fullRead
		}
	}
	return time.Since(p.full) < stallTime+3*x.roundTripTo(p)
}
