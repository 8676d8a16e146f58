package hub

import (
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// This file tracks the ordered messages that a listener has been given. Most listeners get one per lane. A client that
// keeps the order itself (api.ListenOptions.Lanes) gets a window of pushes or broadcasts, which saves a round trip for
// each. The first message of a window may be running. The others, its followers, wait in the client for the same slot.

// A window is small because a crash loses it, and because other lanes may be waiting for its slot.
const (
	windowTime     = 10 * time.Millisecond // for the listener to answer a whole window
	windowMessages = 64
	windowBytes    = 1 << 20 // for all of a listener's windows
)

type windows struct {
	started    map[laneKey][]*delivery // per ordered lane, the deliveries whose messages are not settled, in order
	followers  int
	windowSize int // in messages, for each lane
}

// place is the part of a delivery that describes its position in a window.
type place struct {
	lane       uint64 // identifies the window to the client; 0 if the delivery cannot have followers
	depth      int    // length of the window when the delivery entered it
	sentAt     time.Time
	isFollower bool
}

func (l *listener) holdsSlotFor(m *message) bool { return len(l.started[m.lane]) > 0 }

// isLaneOpen reports whether the order of m's lane lets l take m.
//
// Listeners that share a topic get no followers, so that each message goes to a free one. A new listener waits for
// the followers of an older one, which may yet be returned and could not be handled after a later message.
func (l *listener) isLaneOpen(m *message) bool {
	if !m.lane.isOrdered() {
		return true
	}
	window := l.started[m.lane]
	if len(window) > 0 && !l.canExtend(window) {
		return false
	}
	return !slices.ContainsFunc(m.audience.listeners, func(other *listener) bool {
		hasFollowers := len(other.started[m.lane]) > 1 && !other.isFrozen()
		return other != l && (hasFollowers || len(window) > 0 && other.isServingHandler())
	})
}

func (l *listener) canExtend(window []*delivery) bool {
	return window[0].lane != 0 && window[0].stopped == nil &&
		len(window) < l.windowSize && l.bytes < windowBytes && l.load() <= l.capacity()
}

// enterWindow must be called before d is sent.
func (l *listener) enterWindow(d *delivery, now time.Time) {
	m := d.msg
	if !m.lane.isOrdered() {
		return
	}
	if len(l.waiting.latest) >= maxOrders {
		clear(l.waiting.latest)
	}
	l.waiting.latest[m.lane] = m.number
	window := append(l.started[m.lane], d)
	l.started[m.lane], d.depth, d.sentAt = window, len(window), now
	switch {
	case len(window) > 1:
		d.lane, d.isFollower = window[0].lane, true
		l.followers++
	case l.opts.Lanes && m.Group == "" && (m.Kind == api.KindPush || m.Kind == api.KindBroadcast):
		d.lane = l.seq + 1
	}
}

// leaveWindowLocked removes d, whose message is being settled or returned, and lets the next message of its lane start.
func (h *Hub) leaveWindowLocked(d *delivery) {
	l, key := d.to, d.msg.lane
	h.touchLocked(l)
	i := slices.Index(l.started[key], d)
	if i < 0 {
		return
	}
	window := slices.Delete(l.started[key], i, i+1)
	if len(window) == 0 {
		delete(l.started, key)
		return
	}
	l.started[key] = window
	l.followers--
	if next := window[0]; next.isFollower {
		next.isFollower, next.begun = false, time.Now()
		h.limitAnswerLocked(next, next.begun)
	}
	if len(window) == 1 {
		h.touchWaitingLocked()
	}
}

// touchWaitingLocked dispatches to the listeners that may have been waiting for the followers of another.
func (h *Hub) touchWaitingLocked() {
	for l := range h.index.all() {
		if l.waiting.len > 0 {
			h.touchLocked(l)
		}
	}
}

// resizeWindows applies the pace at which l has answered d and the messages before it.
func (l *listener) resizeWindows(d *delivery) {
	if d.lane != 0 && !d.isFollower {
		perMessage := max(time.Since(d.sentAt)/time.Duration(d.depth), 1)
		l.windowSize = int(min(windowTime/perMessage, windowMessages))
	}
}

// returnFollowersLocked routes the followers of l again, because its client has promised to start no further message.
func (h *Hub) returnFollowersLocked(l *listener) {
	for _, seq := range slices.Sorted(maps.Keys(l.given)) {
		d := l.given[seq]
		window := l.started[d.msg.lane]
		// A client starts the next message as soon as it is told to stop a handler.
		isWaiting := slices.ContainsFunc(window, func(ahead *delivery) bool { return ahead.seq < seq && ahead.stopped == nil })
		if d.isFollower && isWaiting {
			h.beginDrainLocked(l, 0)
			h.finishLocked(d, result{err: errUnseen})
		}
	}
}
