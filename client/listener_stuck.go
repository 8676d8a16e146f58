package client

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// stopTime is how long a handler has to return after its timeout before it counts as stuck. The agent uses the same
// limit.
const stopTime = 6 * time.Second

// watchdog uses a single timer to find the handlers that have exceeded their timeout. Listener.mu guards it.
type watchdog struct {
	timer *time.Timer
	due   time.Time // zero while the timer is not running
	stuck int
}

// watchLocked schedules a check of the handlers no later than due. It does nothing if due is zero.
func (l *Listener) watchLocked(due time.Time) {
	if due.IsZero() || !l.due.IsZero() && !due.Before(l.due) {
		return
	}
	l.stopWatchdogLocked()
	l.due, l.timer = due, time.AfterFunc(time.Until(due), l.checkHandlers)
}

func (l *Listener) stopWatchdogLocked() {
	if l.timer != nil {
		l.timer.Stop()
	}
	l.due = time.Time{}
}

// becomesOverdue returns true the first time that it is called after the task's timeout has expired.
func (t *task) becomesOverdue(now time.Time) bool {
	if t.isOverdue || t.timeoutAt.IsZero() || now.Before(t.timeoutAt) {
		return false
	}
	t.isOverdue = true
	return true
}

func (l *Listener) logTimeout(t *task) {
	l.log.Warn("a Parley handler timed out", "id", t.message.ID, "timeout", l.handlerTimeout())
}

// checkHandlers logs the handlers that have timed out, and marks those that are stuck, so that the listener can stop
// without them.
func (l *Listener) checkHandlers() {
	var overdue []*task
	l.mu.Lock()
	l.stopWatchdogLocked()
	now, stuckBefore := time.Now(), l.stuck
	for _, t := range l.running {
		if t.hasReturned { // its reply is waiting for the connection
			continue
		}
		if t.becomesOverdue(now) {
			overdue = append(overdue, t)
		}
		switch stuckAt := t.timeoutAt.Add(stopTime); {
		case !t.isOverdue:
			l.watchLocked(t.timeoutAt)
		case now.Before(stuckAt):
			l.watchLocked(stuckAt)
		case !t.isStuck:
			t.isStuck = true
			l.stuck++
			l.leaveLaneLocked(t) // no cancellation arrives once its connection has closed
			l.startWorkerLocked()
		}
	}
	allStuck := l.stuck > stuckBefore && l.stuck == l.opts.Slots
	l.mu.Unlock()

	for _, t := range overdue {
		l.logTimeout(t)
	}
	if allStuck {
		l.failStuck()
	}
	l.changed.Notify()
}

// failStuck stops a listener whose slots are all stuck. If the program has never called Done, nothing would restart the
// listener, so it stays registered in case a handler returns.
func (l *Listener) failStuck() {
	err := newError(api.CodeTimeout, "", fmt.Sprintf("the listener for %q is stuck: every slot is occupied by a handler that has not "+
		"returned after its timeout; restart the process, and make the handler honor its context", l.opts.Topics[0]), context.DeadlineExceeded)
	l.log.Error("a Parley listener is stuck", "err", err)
	if l.isWatched.Load() || l.draining.Err() != nil {
		l.stuckErr.Store(err)
		l.beginAbort()
	}
}
