package policy

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
)

// These functions check a policy before the CA publishes it.

// Check returns the warnings about a policy, or an error if it is invalid.
func Check(text []byte) ([]string, error) {
	p, warnings, err := Parse(text)
	if err != nil {
		return nil, err
	}
	if p.isEmpty() {
		// Only the CA warns about this, and not the nodes, because a policy without rules can be deliberate.
		warnings = append(warnings, fileerr.Warning{Problem: "the policy contains only comments", Detail: `every node will reject all messages; "node:* * *" allows everything`})
	}
	return linesOf(warnings), nil
}

// Excess describes each line of a policy that evidently allows more than its author intended, along with the fix. It
// returns nil if text is not a valid policy.
func Excess(text []byte) []string {
	p, _, err := Parse(bytes.TrimPrefix(text, []byte("\ufeff")))
	if err != nil {
		return nil
	}
	return linesOf(p.ExcessWarnings("the policy"))
}

// CheckClaims returns an error if a policy leaves all groups or all names open to every node, although its author is
// unlikely to have intended that. Nodes do not apply this check, because they must load stored policies.
func CheckClaims(text []byte) error {
	p, _, err := Parse(bytes.TrimPrefix(text, []byte("\ufeff")))
	if err != nil {
		return nil
	}
	allowsAllMessages := p.isOpen() || slices.ContainsFunc(p.rules, func(r rule) bool { return r.kinds == nil && r.isUniversal() })
	var omitted, examples, lines []string
	for _, claim := range []struct {
		rules                 []rule
		action, example, line string
	}{
		{p.groups, "enter groups", `"node:worker-* enter workers"`, `"node:* enter *"`},
		{p.offers, "offer names", `"node:db-* offer postgres"`, `"node:* offer *"`},
	} {
		isReserved := slices.ContainsFunc(claim.rules, func(r rule) bool { return r.nodes != "*" })
		if isReserved && slices.ContainsFunc(claim.rules, rule.isUniversal) {
			return fmt.Errorf("%s lets every node %s, so the other rules of that kind restrict nothing; remove it", claim.line, claim.action)
		}
		if len(claim.rules) == 0 && !allowsAllMessages {
			omitted, examples, lines = append(omitted, claim.action), append(examples, claim.example), append(lines, claim.line)
		}
	}
	if len(omitted) == 0 {
		return nil
	}
	return fmt.Errorf("the policy restricts messages, but does not say who may %s, so any node could receive the traffic that is meant for others; "+
		"add rules such as %s, or allow every node with %s. A group or name that no rule matches stays open", strings.Join(omitted, " or "), strings.Join(examples, " and "), strings.Join(lines, " and "))
}

// isUniversal reports whether r applies to every node and every name.
func (r rule) isUniversal() bool { return r.nodes == "*" && slices.Contains(r.topics, "*") }

func linesOf(warnings []fileerr.Warning) (lines []string) {
	for _, w := range warnings {
		lines = append(lines, w.String())
	}
	return lines
}
