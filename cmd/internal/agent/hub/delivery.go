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

// A delivery is the assignment of one message to one listener. It holds a slot until the listener answers, which may
// be long after the message is settled.
type delivery struct {
	to      *listener
	seq     uint64
	msg     *message
	decides bool  // the listener's confirmation of this copy settles the message
	pool    *pool // for a group message, the pool in which it holds a slot
	place

	isExpired bool // the listener returned the message because its time to live had ended

	begun     time.Time  // when the delivery took its slot
	due       time.Time  // deadline for the answer; zero if none
	stopped   *stopOrder // nil unless the listener was told to stop the work
	stuckAt   time.Time  // when stopTimeout expired without an answer, or zero
	chargedAt time.Time  // when this abandoned job was last charged an attempt
}

// A stopOrder holds the errors to report for a message whose listener was told to stop the work. If the work succeeds
// anyway, neither is reported.
type stopOrder struct {
	answered error // if the listener answers
	silent   error // if it does not answer within stopTimeout
}

// stopTimeout is how long the hub waits for cancelled work to finish, so that the next attempt does not run
// concurrently with it. A command is killed before this timeout.
const stopTimeout = shell.KillAfter + time.Second

var errListenerStuck = fmt.Errorf("%w: the listener did not reply within its timeout, and its process may be suspended", unicast.ErrNoResult)

func (d *delivery) size() int { return len(d.msg.Body) + messageBytes }

func (d *delivery) event() api.ListenerEvent {
	return api.ListenerEvent{Type: api.ListenerMessage, Seq: d.seq, Message: new(d.content())}
}

// content returns the message as the listener gets it. A copy that does not affect the result never expires, so that
// an observer does not silently miss a message that another listener has handled.
func (d *delivery) content() api.Message {
	m := d.msg.Message
	m.Lane = d.lane
	switch {
	case d.to.role != answers && !d.decides:
		m.Expires = time.Time{}
	case d.lane != 0 && m.Kind == api.KindBroadcast: // a client that was suspended reads its window before the cancellations
		m.Expires = m.Deadline
	}
	return m
}

// maxOffered is the largest body, in bytes, that a Sink is allowed to encode while Hub.mu is locked.
const maxOffered = 4 << 10

// sendLocked passes d to its listener's client, either directly or by queuing it for Listen to yield.
func (h *Hub) sendLocked(d *delivery) {
	l := d.to
	l.enter(d)
	h.offered = d.content()
	isNext := !l.isYielding && len(l.notes) == 0 && l.lost == 0 && !l.holdsBack(d.msg)
	isTaken := isNext && l.takesFastPath() && len(d.msg.Body) <= maxOffered && l.opts.Sink.Offer(d.seq, &h.offered, h.batch)
	h.offered.Body = nil
	if isTaken {
		l.given[d.seq] = d
		return
	}
	l.addUnsent(d)
	l.signal()
}

// finishLocked frees the slot of d and applies r to its message. If r.err is errUnseen, the message is routed again,
// unless it has expired.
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
		l.resizeWindows(d)
	}
	d.leavePool()
	h.touchLocked(l)
	if d.isRemoteJob() {
		h.endRemoteJobLocked(d, r.err)
	}

	switch {
	case l.role != answers:
		h.finishCopyLocked(d, r.err)
	case m.at != d: // the sender has given up
	case d.stopped != nil && r.err != nil:
		h.settleLocked(m, result{err: d.stopped.answered, attempted: r.attempted, cutoff: byStopOrder})
	case d.isExpired:
		h.settleLocked(m, result{err: m.expiredError()})
	case r.err != errUnseen:
		h.settleLocked(m, r)
		m.isReusable = m.pending != nil
	case m.pending != nil: // the fast path does not keep the body, so the message cannot be rerouted
		h.settleLocked(m, result{err: errGivenBack})
	default:
		m.at = nil
		h.leaveWindowLocked(d)
		l.waiting.rewind(m)
		h.routeLocked(m)
	}
}

func (d *delivery) reportServiceTime() {
	m := d.msg
	if m.wait != nil {
		m.wait.Finish(time.Now())
	} else if m.at == d && !m.acknowledged && m.Kind != api.KindOutbox && d.to.waiting.rule.WantsSample() {
		d.to.waiting.rule.Observe(m.Topic, d.begun, time.Since(d.begun))
	}
}

// wasCutShort reports whether the sender gave up before the handler had run for its usual time, for example after a
// long wait in the queue.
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
		h.settleLocked(m, result{err: m.notStartedError(cause)})
		h.finishLocked(d, result{err: errUnseen})
	case d.stopped != nil: // already told to stop, so its result will follow soon
	case d.isResumable() && errors.Is(cause, outbox.ErrClosed): // the agent is shutting down; the client continues the job and resumes it with the next agent
		h.settleLocked(m, result{err: cause, attempted: true})
	case m.Kind == api.KindOutbox:
		h.stopWorkLocked(d, stopOrder{answered: cause, silent: cause})
	case m.isQuery:
		// The handler continues, because interrupting it could leave a service down. Its answer settles the message.
	default:
		l.sendCancel(d, "")
		h.settleLocked(m, result{err: cause, attempted: true})
	}
}

// noteOverdueLocked reports the failure of d as a timeout if one of its deadlines has passed. A client that enforces
// the deadlines itself can answer before the hub's timers fire, and the sender's error must not depend on that race.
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

// endLocked detaches l. Messages already sent to l fail with err, except for jobs that its client may resume after
// reconnecting. Unsent messages are routed again.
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

// failGivenLocked fails the messages already sent to l, except for jobs that its client may resume after reconnecting.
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

// overdueTimer fires at the earliest answer deadline of a listener, which avoids a timer per message.
type overdueTimer struct {
	timer *time.Timer
	due   time.Time // zero while the timer is stopped
}

func (t *overdueTimer) stop() {
	if t.timer != nil {
		t.timer.Stop()
	}
	t.due = time.Time{}
}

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

func (h *Hub) handleOverdue(l *listener) {
	h.mu.Lock()
	defer h.unlock(nil)
	l.overdue.stop()
	for _, d := range slices.AppendSeq(slices.Clone(l.unsent), maps.Values(l.given)) {
		switch {
		case d.due.IsZero():
		case time.Now().Before(d.due):
			h.expectAnswerLocked(d, d.due)
		case d.stopped == nil && l.given[d.seq] == nil: // the client has not even read the message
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
