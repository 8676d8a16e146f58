package policy

import (
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzParsePolicy compares the decisions of a parsed policy with a reference implementation, and bounds the parser's
// allocations.
func FuzzParsePolicy(f *testing.F) {
	fuzzing.Add(f, "node:web-*  send,request  orders.* invoices\ntag:role=admin * * # all\nnode:* push metrics", "web-1", "orders.new")
	fuzzing.Add(f, "node:*a*b* * *x*x*", "ab", "xx")
	fuzzing.Add(f, "tag:role=* outbox", "", "")
	fuzzing.Add(f, "node:a enter g", "b", "t")
	fuzzing.Add(f, "node:a enter,offer "+strings.Repeat("k", 63)+"="+strings.Repeat("a,", 5000), "b", "a")
	fuzzing.Add(f, strings.Repeat("node:a enter,offer a,\n", 1000), "b", "a")
	fuzzing.Add(f, strings.Repeat("node:a/ * a,\n", 1000), "b", "a")
	fuzzing.Add(f, "node:a enter,offer 'g',h.> role=a,b x.#\nnode:* send *tag:a=b offer h", "b", "g")
	fuzzing.Add(f, "node:bank-* offer payments\nnode:b offer,sp pay*", "bank-1", "payments")
	fuzzing.Add(f, "node:hub-* home *\ntag:role=edge home,push *", "hub-1", "t")
	fuzzing.Add(f, "node:* send home *tag:role=a home *\nnode:b home", "a", "home")
	fuzzing.Add(f, strings.Repeat("node:a * home *\n", 1000), "b", "home")
	fuzzing.Add(f, strings.Repeat("node:a home *\n", 1000), "b", "t")
	fuzzing.Add(f, "node:"+strings.Repeat("*", 60)+"a * *", strings.Repeat("a", 60), "")
	f.Fuzz(func(t *testing.T, text, node, topic string) {
		// Parsing allocates up to 28 times the size of a line, including the growth of the rule list. That is
		// acceptable, because there are at most maxRules rules and the node's operator writes the file. A misspelled
		// enter, offer or home rule needs a higher limit, because the parser also stores the rules that it infers for
		// each kind.
		p, err := parsePolicy(strings.NewReader(text))
		factor := 32
		if (err != nil || len(p.warnings) > 0) && (strings.Contains(text, enter) || strings.Contains(text, offer) || strings.Contains(text, home)) {
			factor = 512
		}
		fuzzing.AllocsWithin(t, 64<<10+factor*len(text), func() { _, _ = parsePolicy(strings.NewReader(text)) })
		if err != nil {
			if len(err.Error()) > 1<<10 {
				t.Errorf("the error message has %d bytes, want at most 1 KiB", len(err.Error()))
			}
			return
		}
		peer := &Peer{Name: node, Tags: map[string]string{"role": node}}
		who := func(r rule) bool {
			return r.nodes != "" && simpleMatch(r.nodes, node) || r.key == "role" && simpleMatch(r.value, node)
		}
		about := func(r rule) bool {
			return slices.ContainsFunc(r.topics, func(pattern string) bool { return simpleMatch(pattern, topic) })
		}
		admit := func(rules []rule) bool {
			return !slices.ContainsFunc(rules, about) || slices.ContainsFunc(rules, func(r rule) bool { return about(r) && who(r) })
		}
		// A rule inferred from a malformed line restricts only names that no correct rule mentions, and always comes
		// with a warning.
		if want := admit(p.offers) && (slices.ContainsFunc(p.offers, about) || admit(p.guessedOffers)); p.MayOffer(peer, topic) != want {
			t.Errorf("policy %q: MayOffer(%q, %q) = %v, want the opposite", text, node, topic, !want)
		}
		if want := admit(p.homes) && (len(p.homes) > 0 || admit(p.guessedHomes)); p.MayBeHome(peer) != want {
			t.Errorf("policy %q: MayBeHome(%q) = %v, want the opposite", text, node, !want)
		}
		if len(p.guessedOffers)+len(p.guessedGroups)+len(p.guessedHomes) > 0 && len(p.warnings) == 0 || len(p.warnings) > maxWarnings {
			t.Errorf("policy %q has %d warnings, want at most maxWarnings, and at least 1 if it has inferred rules", text, len(p.warnings))
		}
		for _, kind := range append(kinds, "other") {
			want := len(p.rules) == 0 && len(p.offers)+len(p.groups)+len(p.homes) > 0 || slices.ContainsFunc(p.rules, func(r rule) bool {
				return who(r) && (r.kinds == nil || slices.Contains(r.kinds, kind)) && about(r)
			})
			if want && !p.AllowsSome(peer, kind) {
				t.Errorf("policy %q allows %s from %q on %q, but AllowsSome returns false", text, kind, node, topic)
			}
			if got := p.Allows(peer, kind, topic); got != want {
				t.Errorf("policy %q: allows %s from %q on %q = %v, want the opposite", text, kind, node, topic, got)
			}
		}
	})
}

// simpleMatch is a reference implementation of wildcard matching, where * matches any sequence of bytes.
func simpleMatch(pattern, s string) bool {
	at := make([]bool, len(s)+1) // at[j] reports whether the pattern so far matches s[:j]
	at[0] = true
	for i := range len(pattern) {
		next := make([]bool, len(s)+1)
		for j := range at {
			if pattern[i] == '*' {
				next[j] = at[j] || j > 0 && next[j-1]
			} else {
				next[j] = j > 0 && at[j-1] && s[j-1] == pattern[i]
			}
		}
		at = next
	}
	return at[len(s)]
}
