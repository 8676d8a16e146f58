package hub

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/limit/timeout"
)

func (h *Hub) acceptLocked(m *message) {
	h.arrivals++
	m.number = h.arrivals
	m.isolatedAt = h.isolated[m.ID]
	if !h.isRefusedLocked(m) {
		h.showLocked(m)
	}
	h.routeLocked(m)
}

func (h *Hub) isRefusedLocked(m *message) bool {
	return h.state == closed || h.state == stopping && m.Kind == api.KindOutbox
}

// routeLocked assigns, queues or settles m. It is called again for a waiting message whenever its listeners change.
func (h *Hub) routeLocked(m *message) {
	if h.isRefusedLocked(m) {
		h.settleLocked(m, result{err: ErrStopping})
		return
	}
	a := h.audienceOfLocked(m.Group, m.Topic)
	m.audience = a
	decider := h.decideLocked(a, m.Kind, m.claim)
	if decider == byHandlers || decider == byAwayHandler {
		m.claim = forHandlers
	}
	if l := holderOf(a, m); l != nil {
		delete(l.expected, m.ID)
		h.assignLocked(m, l)
		return
	}
	if l := nextFree(a.listeners, m); l != nil {
		h.assignLocked(m, l)
		return
	}
	if r, hangs := retryOfAbandoned(a, m); hangs {
		h.settleLocked(m, r)
		return
	}
	switch {
	case decider == byHandlers && (m.canGoElsewhere() || a.find(m.fits) == nil):
		h.settleLocked(m, result{err: errNoSlot})
	case m.claim == forHandlers && h.enqueueLocked(m, a.listeners):
		// m waits for a slot, or for its handler to become available again.
	case decider == byPrinters, m.claim == unclaimed && m.unconfirmed > 0:
		h.offerToPrintersLocked(m, a)
	case decider == byAgent:
		h.offerToOutputLocked(m)
	case m.claim == unclaimed && h.enqueueLocked(m, a.listeners):
		// m waits for a detached listener to be replaced.
	case m.failure != nil:
		h.settleLocked(m, result{err: m.failure})
	default:
		h.settleLocked(m, result{err: h.noListenerLocked(a, m.Kind)})
	}
}

func (h *Hub) rerouteLocked(match func(*message) bool) {
	for e := h.waiting.Front(); e != nil; {
		m := e.Value.(*message)
		e = e.Next() // routeLocked removes no list element other than that of m
		if match(m) {
			h.routeLocked(m)
		}
	}
}

func (m *message) fits(l *listener) bool { return l.isServingHandler() && l.admits(m) }

func (l *listener) isServingHandler() bool { return l.role == answers && l.presence == serving }

// admits reports whether the rules for isolated and abandoned jobs allow l to start m.
func (l *listener) admits(m *message) bool {
	switch {
	case m.Kind != api.KindOutbox:
		return true
	case m.isolatedAt != nil:
		return l == m.isolatedAt
	}
	return l.process.reservedBy == nil && l.abandoned[m.lineage()] == nil
}

func nextFree(listeners []*listener, m *message) (next *listener) {
	for _, l := range listeners {
		if m.fits(l) && (next == nil || l.lastAssigned < next.lastAssigned) && l.takesNow(m) {
			next = l
		}
	}
	return next
}

func (h *Hub) dispatchLocked(l *listener) {
	for l.waiting.len > 0 {
		last, takes := l.takesUpTo()
		if !takes {
			return
		}
		m := l.nextQueued(last)
		switch {
		case m == nil:
			return
		case l.presence == draining && m.hasSuccessor():
			h.leaveQueuesIfLocked(m, func(at *listener) bool { return at == l })
		case l.hasSlot(), l.holdsSlotFor(m):
			h.assignLocked(m, l)
			h.endTurnLocked(l, m.lane)
		default:
			return
		}
	}
}

// endTurnLocked puts a lane behind the others unless its window can take more, so that a long lane delays no other.
func (h *Hub) endTurnLocked(l *listener, key laneKey) {
	lane, window := l.waiting.lanes[key], l.started[key]
	if lane != nil && (len(window) == 0 || !l.canExtend(window)) {
		h.arrivals++
		lane.servedAt = h.arrivals
	}
}

// takesUpTo returns the highest message number that l accepts from its queue. takes is false if it accepts none.
func (l *listener) takesUpTo() (last uint64, takes bool) {
	switch {
	case l.role != answers:
	case l.presence == serving:
		return math.MaxUint64, true
	case l.presence == draining && !l.command.Down:
		return l.drain.last, true
	}
	return 0, false
}

// hasSuccessor reports whether m is also queued for a serving listener, so that a draining one need not take it.
func (m *message) hasSuccessor() bool {
	return slices.ContainsFunc(m.queueEntries, func(p queueEntry) bool {
		l := p.at
		return l.presence == serving && l.opts.Limit == 0 && l.capacity() > 0
	})
}

func (h *Hub) assignLocked(m *message, l *listener) {
	if err := m.tooLate(); err != nil {
		h.settleLocked(m, result{err: err})
		return
	}
	now := time.Now()
	if !m.wait.Start(now) {
		h.settleLocked(m, result{err: m.notStartedError(overload.ErrShed)})
		return
	}
	h.leaveQueuesLocked(m)
	h.unlistLocked(m)
	d := &delivery{to: l, msg: m}
	if d.isRemoteJob() {
		timeout.SetRemote(m.ctx, true)
	}
	l.enterWindow(d, now)
	h.sendLocked(d)
	h.occupyLocked(d, now)
}

func (h *Hub) occupyLocked(d *delivery, now time.Time) {
	l, m := d.to, d.msg
	m.stage, m.at = assigned, d
	d.begun = now
	h.assignments++
	l.lastAssigned = h.assignments
	h.takePoolSlotLocked(d)
	if !d.isFollower {
		h.limitAnswerLocked(d, now)
	}
	h.touchLocked(l)
}

func (l *listener) mayQueue(m *message) bool {
	switch {
	case l.role == watches, l.role == prints && (m.claim != unclaimed || !l.mayConfirm(m.Kind, m.Group)), l.waiting.hasOvertaken(m), !l.admits(m):
		return false
	case l.presence == serving:
		return l.role == answers
	}
	return m.acknowledged && l.presence.isAwaited()
}

// enqueueLocked puts m in the queues of exactly those listeners that may queue it. If there are none, it returns
// false and leaves the queues unchanged.
func (h *Hub) enqueueLocked(m *message, listeners []*listener) bool {
	if slices.ContainsFunc(listeners, func(l *listener) bool { return l.role == answers && l != h.output.listener && l.mayQueue(m) }) {
		m.claim = forHandlers
	}
	if !slices.ContainsFunc(listeners, func(l *listener) bool { return l.mayQueue(m) }) {
		return false
	}
	// Merge the two lists, which are both sorted by listener number.
	old := m.queueEntries
	m.queueEntries = nil
	for _, l := range listeners {
		if !l.mayQueue(m) {
			continue
		}
		for len(old) > 0 && old[0].at.number < l.number {
			h.leaveLocked(m, old[0])
			old = old[1:]
		}
		if len(old) > 0 && old[0].at == l {
			m.queueEntries, old = append(m.queueEntries, old[0]), old[1:]
			continue
		}
		m.queueEntries = append(m.queueEntries, queueEntry{l, l.waiting.add(m)})
		h.touchLocked(l)
	}
	for _, p := range old {
		h.leaveLocked(m, p)
	}
	if m.stage != queued {
		m.stage = queued
		m.resume = timeout.Pause(m.ctx) // time in the queue does not count toward the handler's timeout
		// Use only the first listener's overload detector, because listeners that share messages have the same load.
		m.wait = m.queueEntries[0].at.waiting.rule.Enqueue(m.Topic, m.Time, overload.DeadlineOf(m.ctx), func(wait *overload.Wait) { h.shed(m, wait) })
		m.charge()
		h.listLocked(m)
	}
	return true
}

func (h *Hub) leaveQueuesLocked(m *message) {
	if m.resume == nil {
		return
	}
	h.leaveQueuesIfLocked(m, func(*listener) bool { return true })
	m.wait.Cancel()
	m.resume()
	m.resume = nil
	m.refund()
}

func (h *Hub) leaveQueuesIfLocked(m *message, match func(*listener) bool) {
	m.queueEntries = slices.DeleteFunc(m.queueEntries, func(p queueEntry) bool {
		leaves := match(p.at)
		if leaves {
			h.leaveLocked(m, p)
		}
		return leaves
	})
}

func (h *Hub) leaveLocked(m *message, p queueEntry) {
	p.at.waiting.remove(m.lane, p.element)
	h.touchLocked(p.at)
}

func (h *Hub) listLocked(m *message) {
	if m.entry == nil {
		m.entry = insertInOrder(&h.waiting, m)
	}
}

func (h *Hub) unlistLocked(m *message) {
	if m.entry != nil {
		h.waiting.Remove(m.entry)
		m.entry = nil
	}
}

func (h *Hub) shed(m *message, wait *overload.Wait) {
	h.mu.Lock()
	defer h.unlock(nil)
	if wait.IsWaiting() {
		h.settleLocked(m, result{err: m.notStartedError(overload.ErrShed)})
	}
}

func (h *Hub) giveUp(m *message) {
	h.mu.Lock()
	defer h.unlock(nil)
	cause := context.Cause(m.ctx)
	switch m.stage {
	case queued:
		h.settleLocked(m, result{err: m.notStartedError(cause)})
	case atPrinters:
		h.settleLocked(m, result{err: cause})
	case assigned:
		h.cancelLocked(m.at, cause)
	}
}
