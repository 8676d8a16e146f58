package hub

import (
	"slices"
	"time"
)

// recoveryTimeout is how long acknowledged messages wait for a command that has gone down, or for the successor of a
// listener that has ended. It is bounded, since a full queue holds up its senders.
const recoveryTimeout = time.Minute

// maxEnded is how many ended listeners are remembered although no message waits for them.
const maxEnded = 64

// presence says which messages a listener is there for.
type presence uint8

const (
	serving    presence = iota // it gets new messages when it has a slot
	recovering                 // its command is down, and acknowledged messages wait for it
	down                       // its command is down, and nothing waits for it
	draining                   // it gets only the acknowledged messages that had arrived before
	spent                      // it has had all messages of its limit
	ended                      // it has detached, and acknowledged messages wait for a successor
	forgotten
)

// ownsTopics reports whether a handler with this presence keeps printers from deciding its messages.
func (p presence) ownsTopics() bool { return p <= draining }

// isAttached reports whether the listener's client is connected.
func (p presence) isAttached() bool { return p < ended }

// isAwaited reports whether acknowledged messages wait for a listener that does not serve.
func (p presence) isAwaited() bool { return p != serving && p != down && p != forgotten }

// computePresence returns the presence that l has now. It is the only reader that combines these facts.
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

// watchAbsence has l judged again when messages have waited long enough for it.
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

// rememberEndedLocked keeps l for its successor. Listeners that come and go quickly displace those for which nothing waits.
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
