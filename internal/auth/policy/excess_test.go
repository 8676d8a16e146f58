package policy

import (
	"strings"
	"testing"
)

func TestRulesThatAllowTooLittle(t *testing.T) {
	for text, want := range map[string]string{
		"node:* write online:owned":  "cannot name a map",
		"node:* dial ssh:22":         "cannot name a map, port or service",
		"node:* send request orders": "separate kinds with commas",
		"# node:* * *\n":             "every node will reject all messages",
	} {
		warnings, err := Check([]byte(text))
		if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], want) || Excess([]byte(text)) != nil {
			t.Errorf("%q: got %q, %v; want one warning that contains %q, and no excess", text, warnings, err, want)
		}
	}
}

func TestOtherWarningsDoNotHideAnExcess(t *testing.T) {
	text := strings.Repeat("node:* send a,b\n", 2*maxWarnings) + "node:* send * !deploy\n"
	if found := Excess([]byte(text)); len(found) != 1 {
		t.Errorf("got %q, want one warning", found)
	}
}
