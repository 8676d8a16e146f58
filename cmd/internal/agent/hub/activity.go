package hub

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

type activity struct {
	attached time.Time
	slots    int              // current limit on concurrent messages
	command  api.CommandState // as last reported
	timeout  time.Duration    // answer timeout, for a client that sends no reports
	counts   api.HandlerCounts

	outageBegan time.Time    // when the command went down; zero while it works
	failedJobs  failing.Jobs // the distinct jobs that have failed since the last success
}

func newActivity(opts api.ListenOptions) activity {
	slots := max(opts.Slots, 1)
	if opts.Answer && opts.Paused {
		return activity{attached: time.Now(), command: api.CommandState{Parallel: slots}}
	}
	return activity{attached: time.Now(), slots: slots, timeout: opts.Timeout, command: api.CommandState{Parallel: slots, Ready: slots, CameUp: true}}
}

func (a *activity) apply(r api.ListenerReport) {
	a.slots = min(max(r.Slots, 0), api.MaxSlots)
	a.command = r.CommandState
	switch {
	case !r.Down && r.FailuresInARow == 0:
		a.outageBegan = time.Time{}
	case r.Down && a.outageBegan.IsZero():
		a.outageBegan = time.Now()
	}
}

func (a *activity) capacity() int {
	if a.isFrozen() {
		return 0
	}
	return a.slots
}

func (a *activity) isFrozen() bool { return !a.counts.FrozenSince.IsZero() }

func (a *activity) setFrozen(frozen bool) {
	switch {
	case !frozen:
		a.counts.FrozenSince = time.Time{}
	case !a.isFrozen():
		a.counts.FrozenSince = time.Now()
	}
}

// commandStopMargin is the time, after a command's timeout, that its listener has to stop the command and answer.
const commandStopMargin = 10 * time.Second

// answerLimit returns the time after which the hub cancels the work on a message, or 0 for no limit. A listener that
// runs commands enforces its own timeout, so the hub's limit only covers the case that the listener's process is
// suspended.
func (a *activity) answerLimit() time.Duration {
	switch {
	case a.command.Configured:
		return 0
	case a.command.Timeout > 0:
		return a.command.Timeout + commandStopMargin
	}
	return a.timeout
}

func (a *activity) timeoutError() error {
	return fmt.Errorf(wiretext.ListenerTimeout+"%v", cmp.Or(a.command.Timeout, a.timeout))
}

func (a *activity) count(m *api.Message, answer api.Answer) {
	c := &a.counts
	// A job answered with Never becomes a dead letter, and does not mark the handler as failing.
	never := answer.Verdict == api.Never && m.Kind == api.KindOutbox
	switch {
	case answer.Verdict >= api.Returned:
		return
	case answer.Delay > 0 && jobID(m) != "": // the handler rescheduled the job, which is not a failure
		return
	case answer.Err == "":
		c.Handled++
		c.FailedInARow, c.NotNowInARow, c.FailingSince = 0, 0, time.Time{}
		c.FewJobs, a.failedJobs = false, failing.Jobs{}
		return
	case never:
		c.Failed++
	case answer.Verdict == api.NotNow:
		c.NotNowInARow++
	default:
		c.Failed++
		c.FailedInARow++
		a.failedJobs.Add(jobID(m))
		c.FewJobs = a.failedJobs.Few()
	}
	c.LastFailure, c.LastFailureAt = answer.Err, time.Now()
	if c.FailingSince.IsZero() && !never {
		c.FailingSince = c.LastFailureAt
	}
}

// jobID identifies a stored job of a group, and is empty for any other message.
func jobID(m *api.Message) string {
	if m.Kind != api.KindOutbox || m.Group == "" {
		return ""
	}
	return m.From + " " + m.ID
}

type Handler struct {
	ListenerID string
	api.Handler

	attached time.Time
}

func (a *activity) describe(listenerID string, opts api.ListenOptions, running int) Handler {
	h := api.Handler{Topics: opts.Topics, Groups: opts.Groups, CommandState: a.command, HandlerCounts: a.counts}
	h.Running = running
	return Handler{ListenerID: listenerID, Handler: h, attached: a.attached}
}

// Handlers describes the listeners and subscribers that answer messages, and any others that are blocking messages,
// oldest first.
func (h *Hub) Handlers() (all []Handler) {
	for _, value := range h.subscribers.Range {
		s := value.(*subscriber)
		if described := s.describe(); s.opts.Answer || !described.FrozenSince.IsZero() {
			all = append(all, described)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for l := range h.index.all() {
		isAtWork := l.presence.isAttached() && (l.role == answers || l.role == prints && l.isFrozen())
		isFull := l.blocked > 0 && l.waiting.len > 0
		if isAtWork || isFull {
			described := l.describe(l.listenerID, l.opts, l.load())
			described.Waiting, described.Full = l.waiting.len+l.followers, isFull
			described.FrozenSince = cmp.Or(described.FrozenSince, l.stuckSince())
			all = append(all, described)
		}
	}
	slices.SortFunc(all, func(a, b Handler) int {
		return cmp.Or(a.attached.Compare(b.attached), cmp.Compare(a.ListenerID, b.ListenerID))
	})
	return all
}
