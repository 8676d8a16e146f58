package hub

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
	"github.com/parley-mesh/parley/unicast"
)

// Print selects the messages that an agent prints and acknowledges when no listener handles them. It never prints a
// request, or a message for a group, which another member could handle.
type Print int

const (
	PrintOff      Print = iota // no messages
	PrintTerminal              // messages without a topic
	PrintOn                    // all messages
)

func (p Print) covers(topic string) bool {
	return p == PrintOn || p == PrintTerminal && (topic == "" || topic == api.DefaultTopic)
}

func (p Print) String() string {
	switch p {
	case PrintOn:
		return "on"
	case PrintOff:
		return "off"
	}
	return "auto"
}

const maxPatterns = 256

// MaxNear bounds the topics that one error suggests.
const MaxNear = 3

// rememberPatternsLocked records the topics of l, so that they are not reported as typos while a worker restarts.
func (h *Hub) rememberPatternsLocked(l *listener) {
	if l.role == watches {
		return
	}
	for _, p := range l.opts.Topics {
		if p == "*" {
			continue // "*" does not show which topics exist
		}
		h.patterns = append(slices.DeleteFunc(h.patterns, func(old string) bool { return old == p }), p)
		if len(h.patterns) > maxPatterns {
			h.patterns = slices.Delete(h.patterns, 0, 1)
		}
	}
}

func (l *listener) isListed() bool { return l.role != watches && l.presence < draining }

// Topics returns the sorted patterns of the listeners that handle messages.
func (h *Hub) Topics() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := []string{}
	for l := range h.index.all() {
		if l.isListed() {
			all = append(all, l.opts.Topics...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Served returns the sorted patterns of the listeners that get the messages of group, which may be empty.
// Unlike Topics it counts configured handlers that are not attached.
func (h *Hub) Served(group string) (all []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for l := range h.index.all() {
		if l.isListed() && h.reaches(group, l.opts.Groups) {
			all = append(all, l.opts.Topics...)
		}
	}
	for _, s := range h.index.reserved {
		if h.reaches(group, s.Groups) {
			all = append(all, s.Topics...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// CheckTopic returns the error that a send to topic would get for lack of a listener. The mailbox calls it before it
// acknowledges a message sent as unicast.Accepted.
func (h *Hub) CheckTopic(topic string) error { return h.CheckGroupTopic("", topic) }

func (h *Hub) CheckGroupTopic(group, topic string) error {
	if err := h.Check(api.KindSend, group, topic); err != nil {
		return err
	}
	return nil
}

// Check returns nil if a message of that kind and topic would be delivered now.
func (h *Hub) Check(kind, group, topic string) *NoListenerError {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.audienceOfLocked(group, topic)
	if h.decideLocked(a, kind, unclaimed).delivers() {
		return nil
	}
	return h.noListenerLocked(a, kind)
}

func (h *Hub) noListenerLocked(a *audience, kind string) *NoListenerError {
	e := &NoListenerError{Topic: a.topic}
	broken := a.find(func(l *listener) bool { return l.presence == recovering || l.presence == down })
	ofNode := h.audienceOfLocked("", a.topic)
	nodeDecider := h.decideLocked(ofNode, kind, unclaimed)
	switch {
	case broken != nil && !broken.command.AtStart: // omit the error, because a traceback may quote another sender's message
		e.detail = h.cannotRun()
	case broken != nil:
		e.detail = " " + wiretext.HandlerCannotRun + ": " + broken.command.Error + ")"
	case a.isConfigured:
		e.detail = h.cannotRun()
	case h.decideLocked(a, kind, unclaimed) == byNobody && a.find((*listener).isServingPrinter) != nil:
		e.detail = " (its listeners only print)"
		if kind != api.KindRequest {
			e.detail = " (its listeners only observe; start one with this topic or with a handler)"
		}
	case !h.isNodeWide(a.group) && (nodeDecider == byHandlers || nodeDecider == byPrinters):
		e.detail = " (its listeners have not entered the group)"
	case matchAny(h.patterns, a.topic):
		e.detail = " (its listener has exited)"
	default:
		e.Near = NearTopics(a.topic, h.patterns)
	}
	return e
}

// cannotRun returns the rejection detail for a handler that cannot run. The sender may not be allowed to see the
// handler's error, so the detail only points to the status report, which the policy protects.
func (h *Hub) cannotRun() string {
	return " " + wiretext.HandlerCannotRun + `, see "parley info ` + h.node + `")`
}

// NearTopics returns the topics that match one of the patterns and are close to topic.
func NearTopics(topic string, patterns []string) (near []string) {
	tokens := strings.Split(topic, ".")
	for _, p := range patterns {
		// Tokens are compared one by one: a long common prefix does not make two topics close.
		stem, wild := strings.CutSuffix(p, ".*")
		meant := strings.Split(stem, ".")
		for i := range min(len(meant), len(tokens)) {
			if meant[i] == "*" {
				meant[i] = tokens[i]
			}
		}
		if wild && len(tokens) > len(meant) {
			meant, wild = append(meant, tokens[len(meant):]...), false
		}
		if !wild {
			p = strings.Join(meant, ".")
		}
		if slices.EqualFunc(tokens, meant, isNear) || withoutSeparators(topic) == withoutSeparators(p) {
			near = append(near, p)
		}
	}
	slices.Sort(near)
	near = slices.Compact(near)
	return near[:min(len(near), MaxNear)]
}

// isNear reports whether a may be a typo of b. Tokens that differ only in their
// numbers, such as shard1 and shard2, are different on purpose.
func isNear(a, b string) bool {
	const digits = "0123456789"
	return a == b || strings.Trim(a, digits) != strings.Trim(b, digits) && suggest.Word(a, []string{b}) != ""
}

var withoutSeparators = strings.NewReplacer(".", "", "/", "", "-", "", "_", "", ":", "", ",", "", " ", "").Replace

// NoListenerError rejects a message whose topic has no listener. Its text reaches the sender.
type NoListenerError struct {
	Topic  string
	detail string
	Near   []string // similar topics; set only if the hub remembers no listener for the topic
}

const NoListenerText = wiretext.NoListenerForTopic

func (e *NoListenerError) Error() string { return e.Cause() + e.Aside() }

// Cause returns the text without its suggestion.
func (e *NoListenerError) Cause() string {
	return NoListenerText + display.Word(e.Topic) + " there" + e.detail
}

// Aside returns the suggestion that ends the text, or "".
func (e *NoListenerError) Aside() string {
	if len(e.Near) == 0 {
		return ""
	}
	words := make([]string, len(e.Near))
	for i, topic := range e.Near {
		words[i] = display.Word(topic)
	}
	return " (" + api.DidYouMean(words...) + ")"
}

func (e *NoListenerError) Unwrap() error { return unicast.ErrNoListener }

// ReplyStatus makes the rejection of a reliable broadcast NOT DELIVERED.
func (e *NoListenerError) ReplyStatus() wirefmt.Status { return wirefmt.StatusNoHandler }
