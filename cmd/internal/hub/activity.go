package hub

import (
	"cmp"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/failing"
)

// activity is what the hub knows of the work of a listener or subscriber.
type activity struct {
	attached time.Time
	slots    int              // messages that it can have now
	command  api.CommandState // as last reported
	counts   api.HandlerCounts

	outageBegan time.Time    // when the command went down, unless it has worked since
	failedJobs  failing.Jobs // among the failures in a row
}

func newActivity(opts api.ListenOptions) activity {
	slots := max(opts.Slots, 1)
	if opts.Answer && opts.Paused {
		return activity{attached: time.Now(), command: api.CommandState{Parallel: slots}}
	}
	return activity{attached: time.Now(), slots: slots, command: api.CommandState{Parallel: slots, Ready: slots, CameUp: true}}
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

// count records the answer to m.
func (a *activity) count(m *api.Message, answer api.Answer) {
	c := &a.counts
	never := answer.Verdict == api.Never && m.Kind == api.KindOutbox // it shows as a dead letter
	switch {
	case answer.Verdict >= api.Returned:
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

// Handler is the state of one attached listener or subscriber that answers messages.
type Handler struct {
	Session string
	api.Handler

	attached time.Time
}

func (a *activity) describe(session string, opts api.ListenOptions, running int) Handler {
	h := api.Handler{Topics: opts.Topics, Groups: opts.Groups, CommandState: a.command, HandlerCounts: a.counts}
	h.Running = running
	return Handler{Session: session, Handler: h, attached: a.attached}
}

// Handlers describes the listeners and subscribers that answer messages, the oldest first.
func (h *Hub) Handlers() (all []Handler) {
	for _, value := range h.subscribers.Range {
		if s := value.(*subscriber); s.opts.Answer {
			all = append(all, s.describe())
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, l := range h.listeners {
		if l.opts.Answer {
			all = append(all, l.describe(l.session, l.opts, l.load()))
		}
	}
	slices.SortFunc(all, func(a, b Handler) int {
		return cmp.Or(a.attached.Compare(b.attached), cmp.Compare(a.Session, b.Session))
	})
	return all
}
