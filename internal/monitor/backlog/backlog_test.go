package backlog

import "testing"

func TestUncountedSharedOutbox(t *testing.T) {
	for name, c := range map[string]struct {
		reports map[string]Report
		want    string
	}{
		"the host has left":   {map[string]Report{"w": {OutboxAt: "a"}, "x": {OutboxAt: "a"}}, "a (offline)"},
		"a follower has left": {map[string]Report{"b": {OutboxAt: "a,b,c", HasShared: true}, "w": {OutboxAt: "a"}}, ""},
		"no leader":           {map[string]Report{"a": {OutboxAt: "a,b,c"}, "w": {OutboxAt: "c, b,a"}}, "a, b, c (no leader)"},
		"growing":             {map[string]Report{"a": {OutboxAt: "a", HasShared: true}, "b": {OutboxAt: "a,b,c"}}, ""},
		"an unlisted leader":  {map[string]Report{"c": {OutboxAt: "a,b,c", HasShared: true}, "a": {OutboxAt: "a,b,d"}}, ""},
		"an unrelated host":   {map[string]Report{"x": {OutboxAt: "x", HasShared: true}, "a": {OutboxAt: "a,b,c"}}, "a, b, c (no leader)"},
	} {
		if got := Summarize(c.reports).Uncounted; got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
