package identity

import "bytes"

// These functions check a policy before the CA publishes it.

func checkPolicy(text []byte) ([]string, error) {
	p, warnings, err := parsePolicyText(text)
	if err != nil {
		return nil, err
	}
	if p.isEmpty() {
		// Only the CA warns about this, and not the nodes, because a policy without rules can be deliberate.
		warnings = append(warnings, Warning{"the policy contains only comments", `every node will reject all messages; "node:* * *" allows everything`})
	}
	return linesOf(warnings), nil
}

func excessOfPolicy(text []byte) []string {
	p, _, err := parsePolicyText(bytes.TrimPrefix(text, []byte("\ufeff")))
	if err != nil {
		return nil
	}
	return linesOf(p.excessWarnings("the policy"))
}

func linesOf(warnings []Warning) (lines []string) {
	for _, w := range warnings {
		lines = append(lines, w.String())
	}
	return lines
}
