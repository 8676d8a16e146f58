package hub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// delivery is one message at one listener. It holds a slot until it is answered, which may be long after its
// message is settled.
type delivery struct {
	to      *listener
	seq     uint64
	msg     *message
	decides bool  // of a copy: its confirmation counts
	pool    *pool // of which a group's message holds a slot

	begun     time.Time  // when it took a slot
	due       time.Time  // of its answer; zero: never
	stopped   *stopOrder // nil unless the listener was told to stop the work
	stuckAt   time.Time  // when its time to stop the work ended; zero: it has not
	chargedAt time.Time  // when a stored job that was told to stop last used up an attempt
}

// stopOrder has the results of a message whose work was told to stop, unless the work still succeeds.
type stopOrder struct {
	answered error // if the listener answers
	silent   error // if it does not within stopTimeout
}

// stopTimeout is how long a message whose work was told to stop waits for its end, so that its next attempt
// does not run beside it. A command is killed sooner.
const stopTimeout = shell.KillAfter + time.Second

var errListenerStuck = fmt.Errorf("%w: the listener did not reply within its timeout, and its process may be suspended", unicast.ErrNoResult)

func (d *delivery) size() int { return len(d.msg.Body) + messageBytes }

func (d *delivery) event() api.ListenerEvent {
	return api.ListenerEvent{Type: api.ListenerMessage, Seq: d.seq, Message: new(d.msg.Message)}
}

// maxOffered is the size of the largest body that send lets a Sink encode under the Hub's mutex, in bytes.
const maxOffered = 4 << 10

// sendLocked passes d to the client of its listener: straight to the connection if no event is ahead of it, and
// otherwise by the goroutine of Listen.
func (h *Hub) sendLocked(d *delivery) {
	l, m := d.to, &d.msg.Message
	l.enter(d)
	isNext := !l.isYielding && len(l.notes) == 0 && l.lost == 0
	if isNext && l.takesFastPath() && len(m.Body) <= maxOffered && l.opts.Sink.Offer(d.seq, m, h.batch) {
		l.given[d.seq] = d
		return
	}
	l.unsent = append(l.unsent, d)
	l.signal()
}

// finishLocked frees the slot of d, and passes r on to its message. With errUnseen the message goes elsewhere.
func (h *Hub) finishLocked(d *delivery, r result) {
	l, m := d.to, d.msg
	delete(l.given, d.seq)
	l.forgetAbandoned(d)
	l.bytes -= d.size()
	l.answered++
	l.isStalled = false
	if r.err == errUnseen {
		l.taken--
	} else if l.role == answers {
		d.reportServiceTime()
	}
	d.leavePool()
	h.touchLocked(l)
	if d.isRemoteJob() {
		h.endRemoteJobLocked(d, r.err)
	}

	switch {
	case l.role != answers:
		h.finishCopyLocked(d, r.err)
	case m.at != d: // its sender has given up
	case d.stopped != nil && r.err != nil:
		h.settleLocked(m, result{err: d.stopped.answered, attempted: r.attempted, cutoff: byStopOrder})
	case r.err != errUnseen:
		h.settleLocked(m, r)
		m.isReusable = m.pending != nil
	case m.pending != nil: // the fast path has not kept its body
		h.settleLocked(m, result{err: errGivenBack})
	default:
		m.at = nil
		l.waiting.release(m.lane)
		h.routeLocked(m)
	}
}

// reportServiceTime tells the overload rule how long a call has held its slot.
func (d *delivery) reportServiceTime() {
	m := d.msg
	if m.wait != nil {
		m.wait.Finish(time.Now())
	} else if m.at == d && !m.acknowledged && m.Kind != api.KindOutbox && d.to.waiting.rule.WantsSample() {
		d.to.waiting.rule.Observe(m.Topic, d.begun, time.Since(d.begun))
	}
}

// wasCutShort reports whether the sender gave up before the handler had had its usual time, as after a long wait.
func (d *delivery) wasCutShort() bool {
	usual := d.to.waiting.rule.Usual(d.msg.Topic)
	return d.msg.at != d && time.Since(d.begun) < usual+usual/8
}

// cancelLocked withdraws d, whose sender has given up.
func (h *Hub) cancelLocked(d *delivery, cause error) {
	l, m := d.to, d.msg
	d.leavePool()
	h.touchLocked(l)
	switch i := slices.Index(l.unsent, d); {
	case i >= 0:
		l.unsent = slices.Delete(l.unsent, i, i+1)
		h.settleLocked(m, result{err: m.notBegun(cause)})
		h.finishLocked(d, result{err: errUnseen})
	case d.stopped != nil: // its result is due soon
	case d.isResumable() && errors.Is(cause, outbox.ErrClosed): // the agent stops, and the client goes on for the next one
		h.settleLocked(m, result{err: cause, attempted: true})
	case m.Kind == api.KindOutbox:
		h.stopWorkLocked(d, stopOrder{answered: cause, silent: cause})
	case m.isQuery:
		// A command that is stopped halfway may leave a service down, so only its own timeout stops it. A client's handler
		// is notified and decides for itself. In both cases, the message is settled only when the work has ended.
		if l.command.Command == "" {
			l.sendCancel(d, "")
		}
	default:
		l.sendCancel(d, "")
		h.settleLocked(m, result{err: cause, attempted: true})
	}
}

// noteOverdueLocked attributes the failure of d to a deadline that has passed. A client that enforces the deadlines itself
// can answer before the hub's timers have fired, and the sender's error must not depend on that race.
func (h *Hub) noteOverdueLocked(d *delivery, a api.Answer) {
	m, now := d.msg, time.Now()
	switch {
	case m.at != d || d.stopped != nil || !a.Verdict.HasRun() || d.to.command.Command != "":
	case !d.due.IsZero() && !now.Before(d.due):
		d.stopped = &stopOrder{answered: d.to.timeoutError()}
	case !m.Deadline.IsZero() && !now.Before(m.Deadline):
		h.settleLocked(m, result{err: context.DeadlineExceeded, attempted: true})
	}
}

// stopWorkLocked tells the listener to stop the work on d at once.
func (h *Hub) stopWorkLocked(d *delivery, s stopOrder) {
	d.stopped = &s
	d.to.noteAbandoned(d)
	d.to.sendCancel(d, s.answered.Error())
	h.expectAnswerLocked(d, time.Now().Add(stopTimeout))
}

func (l *listener) sendCancel(d *delivery, reason string) {
	l.notes = append(l.notes, api.ListenerEvent{Type: api.ListenerCancel, Seq: d.seq, Reason: reason})
	l.signal()
}

// endLocked detaches l. The messages that it has been sent fail with err, unless they are held, and the others go elsewhere.
func (h *Hub) endLocked(l *listener, err error) {
	if !l.endedAt.IsZero() {
		return
	}
	l.endedAt = time.Now()
	h.touchLocked(l)
	h.failGivenLocked(l, err)
	if l.release == nil {
		h.releaseJobsLocked(l, err)
	}
	unsent := l.unsent
	l.unsent, l.notes = nil, nil
	for _, d := range unsent {
		h.finishLocked(d, result{err: errUnseen})
	}
	l.overdue.stop()
	l.signal()
}

// failGivenLocked fails the messages that l has been sent, except those that are held for its successor.
func (h *Hub) failGivenLocked(l *listener, err error) {
	r := result{err: err, attempted: true}
	if err == errListenerGone && l.hasCrashed {
		r.cutoff = byCrash
	} else if err == errListenerGone {
		r.cutoff = byShutdown
	}
	for _, seq := range slices.Sorted(maps.Keys(l.given)) {
		if d := l.given[seq]; l.release == nil || !d.isResumable() {
			h.finishLocked(d, r)
		}
	}
}

// overdueTimer is the one timer for the answers of a listener, so that a message needs none of its own.
type overdueTimer struct {
	timer *time.Timer
	due   time.Time // zero while it does not run
}

func (t *overdueTimer) stop() {
	if t.timer != nil {
		t.timer.Stop()
	}
	t.due = time.Time{}
}

// limitAnswerLocked sets the time for the answer to a message that a listener gets now.
func (h *Hub) limitAnswerLocked(d *delivery, now time.Time) {
	if limit := d.to.answerLimit(); limit > 0 {
		h.expectAnswerLocked(d, now.Add(limit))
	}
}

func (h *Hub) expectAnswerLocked(d *delivery, due time.Time) {
	d.due = due
	l := d.to
	t := &l.overdue
	if !t.due.IsZero() && !due.Before(t.due) {
		return
	}
	t.stop()
	t.due, t.timer = due, time.AfterFunc(time.Until(due), func() { h.handleOverdue(l) })
}

// handleOverdue stops the work of l that has had its time, and settles the messages whose work has not stopped.
func (h *Hub) handleOverdue(l *listener) {
	h.mu.Lock()
	defer h.unlock(nil)
	l.overdue.stop()
	for _, d := range slices.AppendSeq(slices.Clone(l.unsent), maps.Values(l.given)) {
		switch {
		case d.due.IsZero():
		case time.Now().Before(d.due):
			h.expectAnswerLocked(d, d.due)
		case d.stopped == nil && l.given[d.seq] == nil: // its client does not even read
			h.cancelLocked(d, errListenerSilent)
		case d.stopped == nil:
			h.stopWorkLocked(d, stopOrder{answered: l.timeoutError(), silent: errListenerStuck})
		default:
			d.due, d.stuckAt = time.Time{}, d.due
			d.leavePool()
			if d.msg.at == d {
				h.settleLocked(d.msg, result{err: d.stopped.silent, attempted: true})
			}
		}
	}
}

var errListenerSilent = errors.New("the listener did not read the message within its timeout, and its process may be suspended")
