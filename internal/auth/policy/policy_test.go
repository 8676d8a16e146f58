package policy

import (
	"strings"
	"testing"
)

func TestPolicySyntaxErrorsSuggestAFix(t *testing.T) {
	for line, want := range map[string]string{
		"node:a send, request t": "remove the space after the comma",
		"node1 send t":           "did you mean node:node1?",
		"deny node:a send t":     "everything else is denied",
	} {
		if _, err := parsePolicy(strings.NewReader(line)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

// AllowsSome returns true if any rule matches both the node and the kind, regardless of the rule's topics.
func TestAllowsSome(t *testing.T) {
	peer := &Peer{Name: "node1", Tags: map[string]string{"role": "shop"}}
	for text, want := range map[string]bool{
		"":                                     false,
		"node:node1 outbox orders.*":           true,
		"node:node1 send,outbox *.new.* other": true,
		"tag:role=sh* * invoices":              true,
		"node:node2 outbox *\nnode:* send *":   false,
		"tag:role=admin outbox *":              false,
		"node:node2 offer payments":            true, // a policy with only offer rules allows all messages
	} {
		p, err := parsePolicy(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := p.AllowsSome(peer, "outbox"); got != want {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	}
}

func TestMalformedHomeRuleIsRejected(t *testing.T) {
	for _, line := range []string{"node:hub home", "node:hub home laptop-*", "node:hub send,home orders", "node:hub home *node:* * *"} {
		if _, err := parsePolicy(strings.NewReader(line)); err == nil || !strings.Contains(err.Error(), `"node:hub-* home *"`) {
			t.Errorf("%q: got %v, want an error with an example of a valid home rule", line, err)
		}
	}
}
