package hub

import (
	"slices"
	"time"
)

// recoveryTimeout is how long acknowledged messages wait for a command that is down, or for a replacement for a
// detached listener. The wait is limited because a full queue blocks senders.
const recoveryTimeout = time.Minute

// maxEnded is the number of detached listeners beyond which those with an empty queue are forgotten.
const maxEnded = 64

// presence is the availability of a listener, which determines the messages that it gets or that wait for it.
type presence uint8

const (
	serving    presence = iota // it gets new messages when it has a slot
	recovering                 // its command is down, and acknowledged messages wait for it
	down                       // its command is down, and nothing waits for it
	draining                   // it gets only the acknowledged messages that arrived before the drain
	spent                      // it has reached its message limit
	ended                      // it has detached, and acknowledged messages wait for a successor
	forgotten
)

// ownsTopics reports whether a handler with this presence prevents printers from consuming its messages.
func (p presence) ownsTopics() bool { return p <= draining }

// isAttached reports whether the listener's client is connected.
func (p presence) isAttached() bool { return p < ended }

// isAwaited reports whether acknowledged messages wait for a listener with this presence although it is not serving.
func (p presence) isAwaited() bool { return p != serving && p != down && p != forgotten }

// computePresence derives the current presence of l. Other code must use the presence instead of combining these
// fields itself.
func (l *listener) computePresence(hub state) presence {
	withinRecovery := func(since time.Time) bool { return hub == running && time.Since(since) < recoveryTimeout }
	switch {
	case l.presence == forgotten:
		return forgotten
	case !l.endedAt.IsZero() && l.role != watches && withinRecovery(l.endedAt):
		return ended
	case !l.endedAt.IsZero():
		return forgotten
	case l.opts.Limit > 0 && l.taken >= l.opts.Limit:
		return spent
	case l.drain != nil:
		return draining
	case !l.command.Down:
		return serving
	case l.command.CameUp && (withinRecovery(l.outageBegan) || hub == running && l.command.Starting > 0):
		return recovering
	}
	return down
}

// watchAbsence schedules a recomputation of l's presence for when recoveryTimeout expires.
func (h *Hub) watchAbsence(l *listener) {
	if l.absence != nil {
		l.absence.Stop()
		l.absence = nil
	}
	since := l.endedAt
	switch l.presence {
	case ended:
	case recovering:
		since = l.outageBegan
	default:
		return
	}
	l.absence = time.AfterFunc(recoveryTimeout-time.Since(since), func() {
		h.mu.Lock()
		defer h.unlock(nil)
		h.touchLocked(l)
	})
}

// rememberEndedLocked keeps the detached listener l so that messages can wait for its successor. Beyond maxEnded, it
// forgets the oldest detached listener whose queue is empty.
func (h *Hub) rememberEndedLocked(l *listener) {
	r := &h.index
	r.ended = append(r.ended, l)
	if len(r.ended) <= maxEnded {
		return
	}
	if i := slices.IndexFunc(r.ended, func(old *listener) bool { return old != l && old.waiting.len == 0 }); i >= 0 {
		old := r.ended[i]
		old.presence, old.presenceChanged = forgotten, true
		h.touchLocked(old)
	}
}
