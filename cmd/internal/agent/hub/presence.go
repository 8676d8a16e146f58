package hub

import (
	"slices"
	"time"
)

// recoveryTimeout is how long acknowledged messages wait for a command that is down, or for a replacement for a
// detached listener. The wait is limited because a full queue blocks senders.
const recoveryTimeout = time.Minute

// maxEnded limits how many detached listeners the hub remembers. A listener with queued messages is kept even beyond
// the limit.
const maxEnded = 64

// presence is a listener's availability. It determines which messages the listener gets, and which wait for it.
type presence uint8

const (
	serving    presence = iota // gets new messages when a slot is free
	recovering                 // the command is down, and acknowledged messages wait for it
	down                       // the command is down, and no messages wait for it
	draining                   // gets only the acknowledged messages that arrived before the drain
	spent                      // has reached its message limit
	ended                      // detached; acknowledged messages wait for a replacement
	forgotten
)

// ownsTopics reports whether a handler with this presence prevents printers from consuming its messages.
func (p presence) ownsTopics() bool { return p <= draining }

func (p presence) isAttached() bool { return p < ended }

// isAwaited reports whether acknowledged messages wait for a listener with this presence although it is not serving.
func (p presence) isAwaited() bool { return p != serving && p != down && p != forgotten }

// computePresence derives the current presence of l. Other code must read l.presence instead of repeating this logic.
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

// rememberEndedLocked keeps the detached listener l so that messages can wait for its successor.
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
