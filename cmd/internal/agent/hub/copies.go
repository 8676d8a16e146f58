package hub

import (
	"cmp"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
)

// This file sends copies of messages to listeners that print or watch. A listener that falls too far behind misses
// messages, and is told how many.

// maxShown bounds Hub.shown, because a sender may never retry.
const maxShown = 1024

// printerWindow is the number of unconfirmed copies beyond which best-effort broadcasts wait in the hub. Reliable ones
// can pass them there, but not in the connection.
const printerWindow = 256

func (l *listener) holdsBack(m *message) bool {
	return l.role == prints && len(l.given) >= printerWindow && m.Kind == api.KindBroadcast && !m.lane.reliable
}

// addUnsent queues d for the client. At a printer that is behind, a reliable broadcast passes other kinds of copies.
func (l *listener) addUnsent(d *delivery) {
	at := len(l.unsent)
	if d.msg.lane.reliable && l.role == prints && l.load() >= printerWindow {
		for at > 0 && !l.unsent[at-1].msg.lane.reliable {
			at--
		}
	}
	l.unsent = slices.Insert(l.unsent, at, d)
}

// shown records the listeners that have seen a stored message, so that they do not see its retries.
type shown struct {
	id string
	to []*listener
}

// retryKey returns m's key in Hub.shown. An outbox has at most one message in flight to a node, but several to a
// group.
func retryKey(m *message) string {
	if m.Group == "" {
		return m.From
	}
	return m.From + " " + m.ID
}

// showLocked sends copies of the new message m to the listeners whose confirmation does not affect its result.
func (h *Hub) showLocked(m *message) {
	a := h.audienceOfLocked(m.Group, m.Topic)
	printersDecide := h.decideLocked(a, m.Kind, m.claim) == byPrinters
	for _, l := range a.listeners {
		if l.getsCopies() && !(printersDecide && l.mayConfirm(m.Kind, m.Group)) && h.isNewToLocked(l, m) {
			h.copyToLocked(l, m, false)
		}
	}
}

// isNewToLocked reports whether l has not yet seen any attempt of m, and marks m as seen by l.
func (h *Hub) isNewToLocked(l *listener, m *message) bool {
	if m.Kind != api.KindOutbox {
		return true
	}
	s := h.shown[retryKey(m)]
	if s == nil || s.id != m.ID {
		if len(h.shown) >= maxShown {
			clear(h.shown) // at worst a listener gets a second copy
		}
		s = &shown{id: m.ID}
		h.shown[retryKey(m)] = s
	}
	if slices.Contains(s.to, l) {
		return false
	}
	s.to = append(slices.DeleteFunc(s.to, func(old *listener) bool { return !old.presence.isAttached() }), l)
	return true
}

func (h *Hub) forgetShown(m *message) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.shown, retryKey(m))
}

// offerToPrintersLocked sends m to the printing listeners in the audience that do not have it yet. For a stored
// message, their confirmations apply only to the current attempt.
func (h *Hub) offerToPrintersLocked(m *message, a *audience) {
	wasQueued := m.stage == queued
	for _, l := range a.listeners {
		if !l.mayConfirm(m.Kind, m.Group) || l.presence != serving || slices.Contains(m.printers, l) {
			continue
		}
		m.printers = append(m.printers, l)
		if wasQueued { // a queued message skips the limit check, because its memory is already accounted for
			h.addCopyLocked(l, m, true)
		} else if !h.copyToLocked(l, m, true) {
			m.failure = errLagging
		}
	}
	if m.unconfirmed == 0 {
		m.claim = pastPrinters
		h.routeLocked(m)
		return
	}
	h.leaveQueuesLocked(m)
	m.stage = atPrinters
	if m.Kind == api.KindOutbox { // a stored message has no deadline, so keep it available to a listener that attaches later
		h.listLocked(m)
	} else {
		h.unlistLocked(m)
	}
}

// copyToLocked queues a copy of m for l, and returns false if l is too far behind. Once the memory shared by all copies
// is exhausted, only listeners with no unconfirmed copies receive more.
func (h *Hub) copyToLocked(l *listener, m *message, decides bool) bool {
	needed := messageBytes
	if m.copies == 0 {
		needed += len(m.Body)
	}
	if l.isFull(m) || l.bytes > 0 && h.copyMemory.Held()+needed > copiesBytes {
		l.lost++
		l.signal()
		return false
	}
	h.addCopyLocked(l, m, decides)
	return true
}

func (h *Hub) addCopyLocked(l *listener, m *message, decides bool) {
	if m.copies == 0 {
		h.copyMemory.Force(len(m.Body))
	}
	h.copyMemory.Force(messageBytes)
	m.copies++
	if decides {
		m.unconfirmed++
	}
	h.sendLocked(&delivery{to: l, msg: m, decides: decides})
	h.touchLocked(l)
}

func (h *Hub) finishCopyLocked(d *delivery, err error) {
	m := d.msg
	m.copies--
	h.copyMemory.Release(messageBytes)
	if m.copies == 0 {
		h.copyMemory.Release(len(m.Body))
	}
	if !d.decides || m.stage != atPrinters {
		return
	}
	if err == nil {
		h.settleLocked(m, result{})
		return
	}
	if err != errUnseen {
		m.failure = err
	}
	m.unconfirmed--
	if m.unconfirmed > 0 {
		return
	}
	if d.isExpired {
		h.settleLocked(m, result{err: cmp.Or(m.failure, m.expiredError())})
		return
	}
	if m.failure != nil { // m may have been printed, so do not offer it to another printer
		m.claim = pastPrinters
	}
	h.routeLocked(m)
}
