package hub

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file bounds the memory of the messages that have a lane. Others hold memory of their connections while
// they wait, and copies.go bounds the copies.

// stallTimeout is how long a push waits for a printing listener that is full and confirms nothing.
const stallTimeout = time.Second

// cost returns the memory of m while it waits in so many queues.
func (m *message) cost(queues int) int { return len(m.Body) + messageBytes + queues*entryBytes }

// charge charges the memory of a queued message to one of its listeners, if possible to one that has room.
func (m *message) charge() {
	if !m.lane.isOrdered() {
		return
	}
	m.payer, m.charged = &m.queueEntries[0].at.waiting.memory, m.cost(len(m.queueEntries))
	for _, p := range m.queueEntries {
		if p.at.waiting.memory.Fits(m.charged) {
			m.payer = &p.at.waiting.memory
			break
		}
	}
	m.payer.Force(m.charged)
}

func (m *message) refund() {
	if m.payer != nil {
		m.payer.Release(m.charged)
		m.payer = nil
	}
}

// canAccept reports whether m may join q, among so many queues. A full queue still takes one message of each
// further sender, up to twice its size, so that a flood of small messages does not keep a large one out.
func (q *queue) canAccept(m *message, queues int) bool {
	return q.memory.Fits(m.cost(queues)) || q.lanes[m.lane] == nil && q.memory.Held() < 2*queueBytes
}

// fullQueuesLocked returns the listeners for which the new message m would wait, if none of them has room for it.
func (h *Hub) fullQueuesLocked(m *message) (full []*listener) {
	m.number = h.arrivals + 1 // it stands behind all that wait
	a := h.audienceOfLocked(m.Group, m.Topic)
	listeners := a.listeners
	switch h.decideLocked(a, m.Kind, m.claim) {
	case byPrinters:
		return nil
	case byAgent:
		listeners = []*listener{h.output.listener}
	}
	if nextFree(listeners, m) != nil {
		return nil
	}
	for _, l := range listeners {
		if !l.mayQueue(m) {
			continue
		}
		if l.waiting.canAccept(m, len(listeners)) {
			return nil
		}
		full = append(full, l)
	}
	return full
}

// fullPrinterLocked returns a printing listener that would decide the new message m, is full, and works off its copies.
func (h *Hub) fullPrinterLocked(m *message) *listener {
	a := h.audienceOfLocked(m.Group, m.Topic)
	if h.decideLocked(a, m.Kind, m.claim) != byPrinters {
		return nil
	}
	return a.find(func(l *listener) bool {
		return l.role == prints && l.presence == serving && !l.isStalled && l.isFull(m)
	})
}

// awaitCapacityLocked releases h.mu until there is room for the new message m. Its error rejects m.
func (h *Hub) awaitCapacityLocked(ctx context.Context, m *message) error {
	for h.state != closed {
		if full := h.fullQueuesLocked(m); len(full) > 0 {
			if !slices.ContainsFunc(full, (*listener).blocksSenders) {
				return h.noListenerLocked(h.audienceOfLocked(m.Group, m.Topic), m.Kind)
			}
			h.awaitChangeOfLocked(ctx, full...)
		} else if l := h.fullPrinterLocked(m); l != nil {
			h.awaitProgressLocked(ctx, l)
		} else {
			break
		}
		if ctx.Err() != nil {
			return m.notStartedError(context.Cause(ctx))
		}
	}
	return nil
}

// blocksSenders reports whether senders wait while the queue of l is full. A printing listener that has ended was
// probably somebody's look and gets no successor, so it must not stop their pushes for other listeners.
func (l *listener) blocksSenders() bool { return l.role == answers || l.presence.isAttached() }

// awaitProgressLocked releases h.mu until the printing listener l has confirmed a copy or no longer serves. One that does
// neither is passed over until it confirms again, since it may be a terminal that somebody has suspended.
func (h *Hub) awaitProgressLocked(ctx context.Context, l *listener) {
	ctx, cancel := context.WithTimeoutCause(ctx, stallTimeout, errLagging)
	defer cancel()
	for before := l.answered; l.answered == before && l.presence == serving; {
		if ctx.Err() != nil {
			l.isStalled = errors.Is(context.Cause(ctx), errLagging)
			return
		}
		h.awaitChangeOfLocked(ctx, l)
	}
}

// awaitChangeOfLocked releases h.mu until one of the listeners changes, any listener comes or goes, or ctx ends.
func (h *Hub) awaitChangeOfLocked(ctx context.Context, listeners ...*listener) {
	for _, l := range listeners {
		l.blocked++
	}
	changed := h.queueSpace.Next()
	h.mu.Unlock()
	select {
	case <-changed:
	case <-ctx.Done():
	}
	h.mu.Lock()
	for _, l := range listeners {
		l.blocked--
	}
}
