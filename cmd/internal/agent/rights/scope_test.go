package rights

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
)

func TestMisspeltScopes(t *testing.T) {
	for line, want := range map[string]string{
		"":                      "kinds followed by topics",
		"members":               `"members *"`,
		"members web-*":         "not filtered",
		"subscibe a":            "did you mean",
		"node:web subscribe a":  "unknown kind",
		"send, request a":       "unknown kind",
		"send request a":        "among the topics",
		"subscribe a members *": "among the topics",
		"write online read *":   "among the topics",
		"enter @":               "only itself",
		"enter,send @workers":   "only the kind enter",
		"send a\npush b":        "one line",
		"send @workers":         "only the kind enter",
		"send a,b":              "by spaces",
		`send "a"`:              "without quotes",
		"subscribe orders.>":    "only wildcard",
	} {
		if _, err := ParseScope(line); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error that contains %q", line, err, want)
		}
	}
}

func TestTopicMayHaveTheNameOfAKind(t *testing.T) {
	for line, topic := range map[string]string{
		"send a members":    "members", // in the last position
		"send read write a": "read",    // in a scope that is not about maps
	} {
		scope, err := ParseScope(line)
		if err != nil || !scope.allows("send", topic) {
			t.Errorf("%q: got %+v, %v, want a scope that allows the topic %q", line, scope, err, topic)
		}
	}
}

// words returns all strings of up to n characters from letters.
func words(letters string, n int) (all []string) {
	for _, letter := range letters {
		all = append(all, string(letter))
		if n > 1 {
			for _, rest := range words(letters, n-1) {
				all = append(all, string(letter)+rest)
			}
		}
	}
	return all
}

// A star has a different meaning in a subscription than in a scope.
func TestAllowedPatternMatchesOnlyAllowedTopics(t *testing.T) {
	patterns, topics := words("a.*", 4), words("ab.", 5)
	for _, name := range patterns {
		scope, err := ParseScope("subscribe " + name)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range patterns {
			if pattern.Check(p) != nil || !scope.allows(kindSubscribe, p) {
				continue
			}
			for _, topic := range topics {
				if pattern.Match(p, topic) && !scope.allows(kindSubscribe, topic) {
					t.Fatalf("the scope %q allows the pattern %q, which matches %q", name, p, topic)
				}
			}
		}
	}
}
