package identity

import (
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/policy"
)

func TestRulesThatAllowTooMuch(t *testing.T) {
	for _, c := range []struct{ line, fix, fixed string }{
		{"node:* send orders.*tag:role=admin * *", `start a new line before "tag:role=admin"`, "node:* send orders.*\ntag:role=admin * *"},
		{"node:a send x node:b send,push y", `start a new line before "node:b"`, "node:a send x\nnode:b send,push y"},
		{"node:a send x;node:b dial ssh", `start a new line before "node:b"`, "node:a send x\nnode:b dial ssh"},
		{"node:a send x\u2028node:b dial ssh", `start a new line before "node:b"`, "node:a send x\nnode:b dial ssh"},
		{"node:w enter workersnode:* send *", `start a new line before "node:*"`, "node:w enter workers\nnode:* send *"},
		{"node:* send x # ordersnode:db offer postgres", `start a new line before "node:db"`, "node:* send x # orders\nnode:db offer postgres"},
		{"# The end.node:hub home *", `start a new line before "node:hub"`, "# The end.\nnode:hub home *"},
		{"node:* send * !deploy", `"!deploy" excludes nothing`, "node:* send orders"},
		{"node:guest send !deploy", `"!deploy" excludes nothing`, "node:guest send orders"},
		{"node:w enter * !payments", `"!payments" excludes nothing`, "node:w enter workers"},
		{"node:* send orders.* -orders.delete", `"-orders.delete" excludes nothing`, "node:* send orders.new"},
		{"node:* send orders.* EXCEPT orders.delete", `"EXCEPT" excludes nothing`, "node:* send orders.new"},
		{"node:guest send deploy deny", `give a topic named "deny" a separate line`, "node:guest send deploy\nnode:guest send deny"},
		{"node:* send orders // later deploy", "start a comment with #", "node:* send orders # later deploy"},
		{"node:* send orders /* later deploy */", "start a comment with #", "node:* send orders # later deploy"},
		{"node:web * send orders", "remove the *, or write a topic of that name last", "node:web * orders send"},
		{"node:* send orders. *", "remove the *", "node:* send orders.*"},
		{"node:* send orders subscribe *", "write it as the only topic", "node:* send orders\nnode:* subscribe *"},
	} {
		text := "# ours\n" + c.line + "\n"
		found := policy.Excess([]byte("\ufeff" + text))
		if len(found) != 1 || !strings.HasPrefix(found[0], "line 2 of the policy") || !strings.Contains(found[0], c.fix) {
			t.Errorf("%q: got %q, want one warning about line 2 that contains %q", c.line, found, c.fix)
			continue
		}
		if warnings := withFile(t, pki.FilePolicy, text).Warnings(); !slices.ContainsFunc(warnings, func(w Warning) bool { return w.String() == found[0] }) {
			t.Errorf("%q in a node's policy file: got warnings %q, want the same warning as from Excess", c.line, warnings)
		}
		if warnings := withFile(t, pki.FilePolicy, c.fixed).Warnings(); len(warnings) > 0 {
			t.Errorf("%q after the fix: got warnings %q, want none", c.line, warnings)
		}
	}
}

func TestUnusualRulesThatAreCorrect(t *testing.T) {
	for _, line := range []string{
		"node:* * *",
		"node:* send node:status tag:new other",
		"node:* request read write delete",
		"node:* send orders.* -1 ~home /* /api/*",
		"node:* * stream",
		"node:w-* enter workers *",
		"node:* write online flags/*",
		"node:* send,write online:owned",
		"node:* send x # node:db offer postgres",
		`node:* send x # was "node:db offer postgres"`,
		"node:* send x #node:db offer postgres",
	} {
		if warnings := withFile(t, pki.FilePolicy, line).Warnings(); len(warnings) > 0 {
			t.Errorf("%q: got warnings %q, want none", line, warnings)
		}
	}
}
