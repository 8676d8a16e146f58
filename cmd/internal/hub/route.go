package hub

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/timeout"
)

// accept begins the way of a new message.
func (h *Hub) accept(m *message) {
	h.arrivals++
	m.number = h.arrivals
	if !h.isRefused(m) {
		h.show(m)
	}
	h.route(m)
}

// isRefused reports whether m may wait no longer, because the agent stops.
func (h *Hub) isRefused(m *message) bool {
	return h.state == closed || h.state == stopping && m.Kind == api.KindOutbox
}

// route puts m where it belongs now, or settles it. It is called again whenever that may have changed.
func (h *Hub) route(m *message) {
	if h.isRefused(m) {
		h.settle(m, result{err: ErrStopping})
		return
	}
	a := h.audienceOf(m.Group, m.Topic)
	decider := h.decide(a, m.Kind, m.claim)
	if decider == byHandlers || decider == byAwayHandler {
		m.claim = forHandlers
	}
	if l := holderOf(a, m); l != nil {
		delete(l.expected, m.ID)
		h.assign(m, l)
		return
	}
	if l := nextFree(a.listeners, m); l != nil {
		h.assign(m, l)
		return
	}
	switch {
	case decider == byHandlers && m.canGoElsewhere():
		h.settle(m, result{err: errNoSlot})
	case m.claim == forHandlers && h.enqueue(m, a.listeners):
		// It waits for a slot, or for its handler to return.
	case decider == byPrinters, m.claim == unclaimed && m.unconfirmed > 0:
		h.offerToPrinters(m, a)
	case decider == byAgent:
		h.offerToOutput(m)
	case m.claim == unclaimed && h.enqueue(m, a.listeners):
		// It waits for the successor of a listener.
	case m.failure != nil:
		h.settle(m, result{err: m.failure})
	default:
		h.settle(m, result{err: h.noListener(a, m.Kind)})
	}
}

// reroute routes the waiting messages that match again, the oldest first.
func (h *Hub) reroute(match func(*message) bool) {
	for e := h.waiting.Front(); e != nil; {
		m := e.Value.(*message)
		e = e.Next() // route changes the entry of m alone
		if match(m) {
			h.route(m)
		}
	}
}

// nextFree returns the answering listener whose turn it is to get m now, or nil.
func nextFree(listeners []*listener, m *message) (next *listener) {
	for _, l := range listeners {
		if l.role == answers && l.presence == serving && l.hasSlot() && (next == nil || l.turn < next.turn) && l.waiting.isTurnOf(m) {
			next = l
		}
	}
	return next
}

// dispatch fills the free slots of l from its queue.
func (h *Hub) dispatch(l *listener) {
	for l.waiting.len > 0 {
		last, takes := l.takesUpTo()
		if !takes {
			return
		}
		m := l.waiting.next(last)
		switch {
		case m == nil:
			return
		case l.presence == draining && m.hasSuccessor():
			h.leaveQueuesIf(m, func(at *listener) bool { return at == l })
		case l.hasSlot():
			h.assign(m, l)
		default:
			return
		}
	}
}

// takesUpTo returns the number of the last queued message that l is still to get.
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

// hasSuccessor reports whether m also waits for a listener that is at work, so a draining one can leave it to that.
func (m *message) hasSuccessor() bool {
	return slices.ContainsFunc(m.places, func(p place) bool {
		l := p.at
		return l.presence == serving && l.opts.Limit == 0 && l.capacity() > 0
	})
}

// assign gives m to l, which has a free slot.
func (h *Hub) assign(m *message, l *listener) {
	if err := m.tooLate(); err != nil {
		h.settle(m, result{err: err})
		return
	}
	h.leaveQueues(m)
	h.unlist(m)
	d := &delivery{to: l, msg: m}
	if d.isRemoteJob() {
		timeout.SetRemote(m.ctx, true)
	}
	h.send(d)
	h.occupy(d, time.Now())
}

// occupy records that d holds a slot of its listener, whose turn is then the last.
func (h *Hub) occupy(d *delivery, now time.Time) {
	l, m := d.to, d.msg
	m.stage, m.at = assigned, d
	l.waiting.begin(m)
	h.turns++
	l.turn = h.turns
	h.takePoolSlot(d)
	h.limitAnswer(d, now)
	h.touch(l)
}

// holds reports whether m may wait in the queue of l.
func (l *listener) holds(m *message) bool {
	switch {
	case l.role == watches, l.role == prints && m.claim != unclaimed, l.waiting.hasOvertaken(m):
		return false
	case l.presence == serving:
		return l.role == answers
	}
	return m.acknowledged && l.presence.isAwaited()
}

// enqueue lets m wait in the queues of those listeners that hold it, and in no others. It reports whether there are any.
func (h *Hub) enqueue(m *message, listeners []*listener) bool {
	if slices.ContainsFunc(listeners, func(l *listener) bool { return l.role == answers && l != h.output.listener && l.holds(m) }) {
		m.claim = forHandlers
	}
	if !slices.ContainsFunc(listeners, func(l *listener) bool { return l.holds(m) }) {
		return false
	}
	// Both lists are in the order of the listeners' numbers.
	old := m.places
	m.places = nil
	for _, l := range listeners {
		if !l.holds(m) {
			continue
		}
		for len(old) > 0 && old[0].at.number < l.number {
			h.leave(m, old[0])
			old = old[1:]
		}
		if len(old) > 0 && old[0].at == l {
			m.places, old = append(m.places, old[0]), old[1:]
			continue
		}
		m.places = append(m.places, place{l, l.waiting.add(m)})
		h.touch(l)
	}
	for _, p := range old {
		h.leave(m, p)
	}
	if m.stage != queued {
		m.stage = queued
		m.resume = timeout.Pause(m.ctx) // it counts as waiting, not as running
		m.charge()
		h.list(m)
	}
	return true
}

// leaveQueues ends the wait of m, if it is queued.
func (h *Hub) leaveQueues(m *message) {
	if m.resume == nil {
		return
	}
	h.leaveQueuesIf(m, func(*listener) bool { return true })
	m.resume()
	m.resume = nil
	m.refund()
}

func (h *Hub) leaveQueuesIf(m *message, match func(*listener) bool) {
	m.places = slices.DeleteFunc(m.places, func(p place) bool {
		leaves := match(p.at)
		if leaves {
			h.leave(m, p)
		}
		return leaves
	})
}

func (h *Hub) leave(m *message, p place) {
	p.at.waiting.remove(m.lane, p.element)
	h.touch(p.at)
}

// list adds m to the messages that reroute looks at.
func (h *Hub) list(m *message) {
	if m.entry == nil {
		m.entry = insertInOrder(&h.waiting, m)
	}
}

func (h *Hub) unlist(m *message) {
	if m.entry != nil {
		h.waiting.Remove(m.entry)
		m.entry = nil
	}
}

// giveUp ends m, whose sender no longer waits.
func (h *Hub) giveUp(m *message) {
	h.mu.Lock()
	defer h.unlock(nil)
	cause := context.Cause(m.ctx)
	switch m.stage {
	case queued:
		h.settle(m, result{err: m.notBegun(cause)})
	case atPrinters:
		h.settle(m, result{err: cause})
	case assigned:
		h.cancel(m.at, cause)
	}
}
