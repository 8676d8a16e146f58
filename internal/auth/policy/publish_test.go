package policy

import (
	"strings"
	"testing"
)

func TestNewPolicyMustSayWhoMayEnterAndOffer(t *testing.T) {
	const restricts = "node:web-* send orders\n"
	for text, want := range map[string]string{
		restricts:                                    `with "node:* enter *" and "node:* offer *"`,
		"\ufeff" + restricts:                         `with "node:* enter *" and "node:* offer *"`,
		"node:* * orders":                            `with "node:* enter *" and "node:* offer *"`,
		"tag:role=admin * *":                         `with "node:* enter *" and "node:* offer *"`,
		"# rejects all":                              `with "node:* enter *" and "node:* offer *"`,
		restricts + "node:w-* enter workers":         `with "node:* offer *"`,
		restricts + "node:db offer postgres":         `with "node:* enter *"`,
		"node:* enter *\nnode:w-* enter workers":     `"node:* enter *" lets every node`,
		"node:* offer *\ntag:role=db offer db":       `"node:* offer *" lets every node`,
		restricts + "node:* enter *\nnode:* offer *": "",
		restricts + "node:w-* enter,offer work":      "",
		restricts + "node:* * *":                     "",
		"node:hub home *":                            "",
		"node:bank offer *\nnode:* offer ssh":        "",
	} {
		err := CheckClaims([]byte(text))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
		if _, err := Check([]byte(strings.TrimPrefix(text, "\ufeff"))); err != nil {
			t.Errorf("%q would not load if it were stored: %v", text, err)
		}
	}
}
