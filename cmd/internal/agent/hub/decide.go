package hub

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

// decider says whose result becomes the result of a message.
type decider uint8

const (
	byNobody      decider = iota // the topic has no listener
	byHandlers                   // answering listeners take turns; one gets the message
	byAwayHandler                // the topic belongs to a handler that cannot take the message now
	byPrinters                   // printing listeners each get a copy; the first confirmation counts
	byAgent                      // the agent prints the message itself
)

// decideLocked says who decides a message of that kind for a. All other listeners that print or watch get copies
// that do not count. c is unclaimed for a new message.
//
// A handler owns its topics also while it is down, drains, or is configured and not attached. Otherwise an operator
// who looks at what arrives would consume its jobs, just when something is wrong.
func (h *Hub) decideLocked(a *audience, kind string, c claim) decider {
	isOwned, hasPrinter := a.isConfigured, false
	for _, l := range a.listeners {
		switch {
		case l.role == answers && l.presence == serving:
			return byHandlers
		case l.role == answers:
			isOwned = isOwned || l.presence.ownsTopics()
		case l.role == prints && l.presence == serving:
			hasPrinter = true
		}
	}
	switch {
	case isOwned:
		return byAwayHandler
	case kind == api.KindRequest: // printing is no answer
		return byNobody
	case hasPrinter && c == unclaimed:
		return byPrinters
	case h.isNodeWide(a.group) && h.mode.covers(kind, a.topic):
		return byAgent
	}
	return byNobody
}

// delivers reports whether a message with this decider is taken now.
func (d decider) delivers() bool { return d != byNobody && d != byAwayHandler }

// Scope is what a configured handler listens to.
type Scope struct {
	Topics []string // patterns; none means all
	Groups []string
}

// Reserve names the scope of each configured handler. Nothing prints a message in place of one, so a handler
// that is not attached loses nothing.
func (h *Hub) Reserve(scopes []Scope) {
	h.mu.Lock()
	defer h.unlock(nil)
	h.roster.reserve(scopes)
	h.rerouteLocked(func(*message) bool { return true })
}

// reaches reports whether a message to group, which may be empty, is for a listener that has entered those groups.
func (h *Hub) reaches(group string, entered []string) bool {
	return h.isNodeWide(group) || slices.Contains(entered, group)
}

// isNodeWide reports whether messages to group are delivered as if they named the node.
// That holds for tags and for the agent's own groups.
func (h *Hub) isNodeWide(group string) bool {
	return group == "" || strings.Contains(group, "=") || slices.Contains(h.groups, group)
}
