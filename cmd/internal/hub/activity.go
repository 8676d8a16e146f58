package hub

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// activity is what the hub knows of the work of a listener or subscriber.
type activity struct {
	attached time.Time
	slots    int              // messages that it can have now
	command  api.CommandState // as last reported
	counts   api.HandlerCounts

	outageBegan time.Time // when the command went down, unless it has worked since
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

// count records the answer to a message.
func (a *activity) count(answer api.Answer) {
	c := &a.counts
	switch {
	case answer.Declined, answer.Returned:
		return
	case answer.Err == "":
		c.Handled++
		c.FailedInARow, c.NotNowInARow, c.FailingSince = 0, 0, time.Time{}
		return
	case answer.Never:
		c.Failed++
	case answer.NotNow:
		c.NotNowInARow++
	default:
		c.Failed++
		c.FailedInARow++
	}
	c.LastFailure, c.LastFailureAt = answer.Err, time.Now()
	if c.FailingSince.IsZero() && !answer.Never {
		c.FailingSince = c.LastFailureAt
	}
}

// whyDown is the detail of a rejection by a listener whose command is down.
func (a *activity) whyDown() string {
	return fmt.Sprintf(" (its handler cannot run: %s)", a.command.Error)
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
