package runner

import "testing"

func TestScopeDistinguishesTheEmptyTopicFromAllTopics(t *testing.T) {
	for want, topics := range map[string][]string{
		"all topics":              nil,
		"the empty topic":         {""},
		"orders, the empty topic": {"orders", ""},
	} {
		if got := (Scope{Topics: topics}).String(); got != want {
			t.Errorf("topics %q: got %q, want %q", topics, got, want)
		}
	}
}
