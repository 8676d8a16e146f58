package hub

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

// A decider identifies whose answer becomes the result of a message.
type decider uint8

const (
	byNobody      decider = iota // the topic has no listener
	byHandlers                   // one of the answering listeners, in rotation
	byAwayHandler                // the topic belongs to a handler that cannot take the message now
	byPrinters                   // printing listeners each get a copy; the first confirmation counts
	byAgent                      // the agent prints the message itself
)

// decideLocked picks the decider for a message. All other listeners that print or watch get copies that do not affect
// the result. For a new message, c is unclaimed.
//
// A handler owns its topics even while it is down, draining, or configured but not attached. Otherwise an operator
// who attaches a listener to debug the handler would consume its jobs.
func (h *Hub) decideLocked(a *audience, kind string, c claim) decider {
	isOwned, hasPrinter := a.isConfigured, false
	for _, l := range a.listeners {
		switch {
		case l.role == answers && l.presence == serving:
			return byHandlers
		case l.role == answers:
			isOwned = isOwned || l.presence.ownsTopics()
		case l.isServingPrinter() && l.mayConfirm(kind, a.group):
			hasPrinter = true
		}
	}
	switch {
	case isOwned:
		return byAwayHandler
	case kind == api.KindRequest: // printing cannot produce a reply
		return byNobody
	case hasPrinter && c == unclaimed:
		return byPrinters
	case a.group == "" && h.mode.covers(a.topic):
		return byAgent
	}
	return byNobody
}

func (l *listener) isServingPrinter() bool { return l.role == prints && l.presence == serving }

// mayConfirm reports whether l is a printing listener whose confirmation can count as handling a message. A listener
// without a topic is usually there to observe, so it leaves the messages that a worker could handle later or elsewhere.
// A stored message also needs proof that the client has it.
func (l *listener) mayConfirm(kind, group string) bool {
	switch {
	case l.role != prints:
		return false
	case kind == api.KindOutbox:
		return l.hasTopics && !l.opts.NoAnswers
	}
	return l.hasTopics || group == "" || slices.Contains(l.opts.Groups, group)
}

func (d decider) delivers() bool { return d != byNobody && d != byAwayHandler }

// Scope is what a configured handler listens to.
type Scope struct {
	Topics []string // patterns; none means all
	Groups []string
}

// Reserve sets the scopes of the configured handlers. A message in one of these scopes is never consumed by printing,
// so a handler loses no messages while it is not attached.
func (h *Hub) Reserve(scopes []Scope) {
	h.mu.Lock()
	defer h.unlock(nil)
	h.index.reserve(scopes)
	h.rerouteLocked(func(*message) bool { return true })
}

func (h *Hub) reaches(group string, entered []string) bool {
	return h.isNodeWide(group) || slices.Contains(entered, group)
}

// isNodeWide reports whether messages to group are delivered as if they were addressed to the node. That is true for
// tags and for the agent's own groups.
func (h *Hub) isNodeWide(group string) bool {
	return group == "" || strings.Contains(group, "=") || slices.Contains(h.groups, group)
}
