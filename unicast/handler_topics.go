package unicast

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/suggest"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// TopicChecker is a [Handler] that can report in advance whether it handles a topic. A Messenger calls it
// before acknowledging an [Accepted] message or a push to a group. For a group, the Messenger uses the
// optional method CheckGroupTopic(group, topic string) error instead, if it exists.
type TopicChecker interface {
	// CheckTopic returns nil if the topic has a handler. Otherwise, the message is rejected with ErrNoListener
	// and the error's text. It is called concurrently and must not block.
	CheckTopic(topic string) error
}

// destination returns the innermost handler for topic, looking through muxes, middleware and wrappers. It returns an
// error if nothing handles the topic.
func destination(h Handler, group, topic string) (Handler, error) {
	for h != nil {
		if checker, ok := h.(wiring.GroupTopicChecker); ok && group != "" {
			if err := checker.CheckGroupTopic(group, topic); err != nil {
				return nil, err
			}
		} else if checker, ok := h.(TopicChecker); ok {
			if err := checker.CheckTopic(topic); err != nil {
				return nil, err
			}
		}
		switch x := h.(type) {
		case *Mux:
			h = x.handlers.find(topic)
			if h == nil {
				return nil, x.handlers.noRoute(topic)
			}
		case wrapper:
			h = x.Unwrap()
		default:
			return h, nil
		}
	}
	return nil, noListener(topic)
}

// PatternOf returns the pattern under which the innermost Mux behind h routes a message or a stream. It is "*" if there
// is no Mux, and "" if there is no route. PatternOf does not use its receiver.
func (messengerAPI) PatternOf(h any, topic string, isStream bool) (pattern string) {
	for pattern = "*"; ; {
		switch x := h.(type) {
		case *Mux:
			if isStream {
				h, pattern = x.streams.match(topic)
			} else {
				h, pattern = x.handlers.match(topic)
			}
		case wrapper:
			h = x.Unwrap()
		default:
			return pattern
		}
	}
}

func (m *Messenger) checkTopic(env *wirefmt.Envelope, in *sp.Inbound) (h Handler, s wirefmt.Status, text string) {
	defer func() {
		if v := recover(); v != nil {
			s, text = wirefmt.StatusNoHandler, fmt.Sprint("CheckTopic panicked: ", v)
			m.quiet.Error("handler panicked", slog.String("topic", env.Topic), slog.String("err", text))
		}
	}()
	h, err := destination(m.handler, env.Extras.Job.Group, env.Topic)
	if err != nil {
		return nil, wirefmt.StatusNoHandler, err.Error() + m.topicHint(err, env.Kind.String(), in)
	}
	return h, wirefmt.StatusOK, ""
}

func noListener(topic string) error {
	if topic == protocol.TopicBroadcast {
		return fmt.Errorf("%w: %s (give it a handler: set Config.Handler, or pass one to broadcast.Open)", ErrNoListener, wiretext.NoBroadcasts)
	}
	return fmt.Errorf("%w on topic %q", ErrNoListener, topic)
}

type noRouteError struct {
	error
	topic    string
	patterns func() []string
}

func (e *noRouteError) Unwrap() error { return e.error }

const maxNearTopics = 3

// topicHint returns a "did you mean" suffix for the text of err, if err comes from a Mux that has no route for the
// topic. It suggests only patterns that the policy allows the caller to use.
func (m *Messenger) topicHint(err error, kind string, in *sp.Inbound) string {
	miss, ok := errors.AsType[*noRouteError](err)
	if !ok {
		return ""
	}
	var near []string
	for _, pattern := range miss.patterns() {
		prefix, foreign := cutForeignWildcard(pattern)
		foreign = foreign && strings.HasPrefix(miss.topic, prefix)
		if !foreign && !isNear(miss.topic, pattern) || in != nil && !m.allows(in.Peer, kind, pattern) {
			continue
		}
		if foreign {
			return fmt.Sprintf("; the route %q matches only itself, the receiver needs %q", pattern, prefix+"*")
		}
		near = append(near, pattern)
	}
	if len(near) == 0 {
		return ""
	}
	if i := slices.Index(near, suggest.Word(miss.topic, near)); i > 0 {
		near[0], near[i] = near[i], near[0]
	}
	var hint strings.Builder
	hint.WriteString(fmt.Sprintf("; "+wiretext.DidYouMean+"%q", near[0]))
	for _, pattern := range near[1:min(len(near), maxNearTopics)] {
		hint.WriteString(fmt.Sprintf(" or %q", pattern))
	}
	return hint.String() + "?"
}

func isNear(topic, pattern string) bool {
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	candidates := []string{topic}
	for n := max(len(prefix)-1, 1); isPrefix && n <= min(len(prefix)+1, len(topic)); n++ {
		candidates = append(candidates, topic[:n])
	}
	return suggest.Word(prefix, candidates) != ""
}

// cutForeignWildcard returns the part of pattern before its first NATS, MQTT or AMQP wildcard.
func cutForeignWildcard(pattern string) (prefix string, found bool) {
	at := 0
	for token := range strings.SplitSeq(strings.ReplaceAll(pattern, "/", "."), ".") {
		if token == ">" || token == "#" || token == "+" {
			return pattern[:at], true
		}
		at += len(token) + 1
	}
	return "", false
}

func (m *Messenger) warnOfForeignWildcards(h Handler) {
	if x, ok := h.(wrapper); ok {
		m.warnOfForeignWildcards(x.Unwrap())
	}
	x, ok := h.(*Mux)
	if !ok {
		return
	}
	for _, pattern := range append(x.handlers.patterns(), x.streams.patterns()...) {
		if prefix, found := cutForeignWildcard(pattern); found {
			m.log.Warn("route is matched literally; the only wildcard is *",
				slog.String("route", pattern), slog.String("wildcard", prefix+"*"))
		}
	}
}
