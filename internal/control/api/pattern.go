package api

import (
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
)

const MaxPatterns = 64

func CheckTopics(topics []string) error {
	if len(topics) > MaxPatterns {
		return NewFault(CodeUsage, "", fmt.Sprintf("too many topics: %d, the limit is %d", len(topics), MaxPatterns), nil)
	}
	for _, t := range topics {
		if err := CheckPattern(t); err != nil {
			return NewFault(CodeUsage, "", fmt.Sprintf("the topic %v", err), nil)
		}
	}
	return nil
}

// CheckPattern returns an error if a listener's pattern would not match what its author intends. The grammar is that
// of unicast.Mux. For a NATS, MQTT or AMQP wildcard, the error suggests the equivalent pattern.
func CheckPattern(p string) error {
	if err := codec.ValidTopic(p); err != nil {
		return err
	}
	var remedy string
	switch err, ours := pattern.Check(p), pattern.Translate(p); {
	case strings.HasPrefix(p, "$"):
		remedy = "topics that begin with '$' are reserved"
	case strings.TrimSpace(p) != p:
		remedy = "remove the leading or trailing whitespace"
	case err != nil:
		remedy = err.Error()
	case ours != p:
		remedy = fmt.Sprintf("the only wildcard is *, as in %q%s", ours, pattern.Widening(p))
	default:
		return nil
	}
	return fmt.Errorf("%q matches nothing; %s", p, remedy)
}
