package hub

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file limits the memory of queued messages that are delivered in order, such as pushes and broadcasts. Other
// queued messages are charged to their connections, and copies.go limits the copies.

const (
	stallTimeout   = time.Second
	shortLaneBytes = queueBytes / 16
)

func (m *message) cost(queues int) int { return len(m.Body) + messageBytes + queues*entryBytes }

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

// canAccept reports whether m, which would wait in the given number of queues, fits into q. A full queue still
// accepts messages for short lanes, up to twice its limit, so that a flood cannot keep other senders out.
func (q *queue) canAccept(m *message, queues int) bool {
	lane := q.lanes[m.lane]
	isShort := lane == nil || lane.bytes < shortLaneBytes
	return q.memory.Fits(m.cost(queues)) || isShort && q.memory.Held() < 2*queueBytes
}

// fullQueuesLocked returns the listeners whose full queues keep the new message m from being accepted. It returns nil
// if any listener can take or queue m.
func (h *Hub) fullQueuesLocked(m *message) (full []*listener) {
	m.number = h.arrivals + 1 // order m after all queued messages
	a := h.audienceOfLocked(m.Group, m.Topic)
	m.audience = a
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

// fullPrinterLocked returns a full printing listener that the new message m must wait for, or nil.
func (h *Hub) fullPrinterLocked(m *message) *listener {
	a := h.audienceOfLocked(m.Group, m.Topic)
	if h.decideLocked(a, m.Kind, m.claim) != byPrinters {
		return nil
	}
	return a.find(func(l *listener) bool {
		return l.mayConfirm(m.Kind, m.Group) && l.presence == serving && !l.isStalled && l.isFull(m)
	})
}

// awaitCapacityLocked waits until the new message m fits into a queue, releasing h.mu while it waits. If it returns
// an error, m must be rejected.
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

// blocksSenders reports whether senders wait while the queue of l is full. A detached printing listener was probably
// interactive and will not be replaced, so it must not block pushes that are meant for other listeners.
func (l *listener) blocksSenders() bool { return l.role == answers || l.presence.isAttached() }

// awaitProgressLocked waits, releasing h.mu, until the printing listener l confirms a copy or stops serving. After
// stallTimeout it marks l as stalled, because l may be a suspended terminal. Senders then stop waiting for l until its
// next confirmation.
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

// awaitChangeOfLocked waits, releasing h.mu, until one of the listeners changes, any listener attaches or detaches, or
// ctx is done.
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
