package overload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// ErrShed is the cause of a call that did not start by its cutoff. It matches context.DeadlineExceeded.
var ErrShed error = shedError{}

type shedError struct{}

func (shedError) Error() string { return wiretext.Shed }
func (shedError) Unwrap() error { return context.DeadlineExceeded }

// Wait tracks one call from its arrival in a queue until it is shed or finishes. A nil Wait represents a call that is
// never shed. The queue's lock must be held for all methods except Finish.
type Wait struct {
	rule    *Rule
	topic   string
	arrived time.Time
	timeout time.Duration // measured from arrival, excluding Deadline.Margin
	loss    time.Duration // Rule.loss at arrival, so that a burst's own losses do not shorten its waits

	// rule.mu guards writes to these fields.
	isWaiting bool
	isLate    bool
	started   time.Time
	timer     *time.Timer
}

// Enqueue starts tracking a waiting call. It returns nil if the call has no deadline.
//
// The wait lasts until Start returns true, or until Leave or Cancel is called. If the cutoff precedes the deadline,
// expire is called at the cutoff in a separate goroutine. expire should lock the queue, and remove the call if
// [Wait.IsWaiting] is true. The queue must watch the deadline itself.
func (r *Rule) Enqueue(topic string, arrived time.Time, deadline Deadline, expire func(*Wait)) *Wait {
	if deadline.At.IsZero() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting == 0 {
		r.epoch, r.loss = arrived, 0
	}
	r.waiting++
	r.arrivals += arrived.Sub(r.epoch)
	w := &Wait{rule: r, topic: topic, arrived: arrived, timeout: deadline.At.Sub(arrived) - deadline.Margin, loss: r.loss, isWaiting: true}
	if maxWait, _ := r.maxWaitLocked(w, arrived); maxWait < w.timeout+deadline.Margin {
		w.timer = time.AfterFunc(maxWait-time.Since(arrived), func() {
			if w.reachedCutoff() {
				expire(w)
			}
		})
	}
	return w
}

func (w *Wait) reachedCutoff() bool {
	w.rule.mu.Lock()
	defer w.rule.mu.Unlock()
	if !w.isWaiting {
		return false
	}
	left := w.timeLeftLocked(time.Now())
	if left > 0 {
		w.timer.Reset(left)
	}
	return left <= 0
}

// timeLeftLocked returns the time until the cutoff. Once passed, a cutoff is never extended.
func (w *Wait) timeLeftLocked(now time.Time) time.Duration {
	if w.isLate {
		return 0
	}
	contested, alone := w.rule.maxWaitLocked(w, now)
	waited := now.Sub(w.arrived)
	left := contested - waited
	if left <= 0 && w.rule.leadLocked(w) < contested/4 {
		left = alone - waited
	}
	w.isLate = left <= 0
	return left
}

func (w *Wait) IsWaiting() bool { return w != nil && w.isWaiting }

// Start reports whether the call may take a free slot. If not, the queue must reject it with the error of Leave.
func (w *Wait) Start(now time.Time) bool {
	if !w.IsWaiting() {
		return true
	}
	r := w.rule
	r.mu.Lock()
	defer r.mu.Unlock()
	if w.timeLeftLocked(now) <= 0 {
		return false
	}
	w.stopLocked()
	w.started = now
	r.loss -= r.loss / lossGain
	return true
}

// Leave removes a call that has not started, and returns the error to report. Pass the cause of the call's context, or
// ErrShed after expire or a failed Start. The result matches ErrShed if the call has run out of time.
func (w *Wait) Leave(cause error) error {
	if !w.IsWaiting() {
		return cause
	}
	w.rule.mu.Lock()
	defer w.rule.mu.Unlock()
	defer w.stopLocked()
	now := time.Now()
	if !errors.Is(cause, context.DeadlineExceeded) || w.timeLeftLocked(now) > 0 {
		return cause
	}
	w.rule.noteLossLocked(max(w.timeout, 0), now)
	if cause == ErrShed {
		return cause
	}
	return fmt.Errorf("%w: %w", ErrShed, cause)
}

// Cancel removes a call without counting it as lost. It does nothing if the wait is over.
func (w *Wait) Cancel() { _ = w.Leave(nil) }

func (w *Wait) stopLocked() {
	w.isWaiting = false
	w.rule.waiting--
	w.rule.arrivals -= w.arrived.Sub(w.rule.epoch)
	if w.timer != nil {
		w.timer.Stop()
	}
}

// ShedElsewhere records that a call was shed for a reason other than its cutoff, such as further along its path.
func (w *Wait) ShedElsewhere(now time.Time) {
	if w == nil {
		return
	}
	w.rule.mu.Lock()
	defer w.rule.mu.Unlock()
	w.rule.noteLossLocked(w.timeout, now)
}

// Finish records that a started call has released its slot.
func (w *Wait) Finish(now time.Time) {
	if w == nil || w.started.IsZero() {
		return
	}
	r, took := w.rule, now.Sub(w.started)
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(w.arrived) < w.timeout {
		r.service.add(w.topic, took, now)
	} else if w.started.Sub(w.arrived) > w.timeout/minTimeoutShare {
		// Count the timeout as a loss only if the call spent a significant time in the queue.
		r.service.of(w.topic).addTimeout(took, now)
		r.noteLossLocked(w.timeout, now)
	}
}
