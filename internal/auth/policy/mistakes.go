package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// This file finds misspelled names, whereas excess.go finds mistakes that allow too much. A policy with a
// misspelled name still loads, because older releases loaded it.
//
// In a message rule, a misspelled name allows too little, so a warning is enough. In an enter or offer rule, a
// misspelling would leave the intended name open to all nodes. The policy therefore guesses the intended name and
// reserves it too. A guess applies only to names that no correct rule mentions, so it never admits a node that the
// literal policy rejects. A malformed home rule is an error, because no release has ever loaded one.

const maxWarnings = 16

// review records the warnings and guessed rules for a line. comment is true if a # directly follows the last word.
func (p *Policy) review(line int, r rule, comment bool) {
	if strings.Contains(r.nodes, "/") {
		p.warn(line, "matches no node", "%.80q contains a slash, which node names cannot contain", r.nodes)
	}
	// In "orders.#" the # is meant as a wildcard.
	if last := r.topics[len(r.topics)-1]; comment && strings.ContainsAny(last[len(last)-1:], "./") {
		r.topics = append(slices.Clip(r.topics[:len(r.topics)-1]), last+"#")
	}
	for i, kind := range r.kinds { // home rules need no review, because parseRule has validated them
		if (kind == enter || kind == offer) && slices.Index(r.kinds, kind) == i {
			p.reviewNames(line, r, kind)
		}
	}
	if r.isForMessages() {
		p.reviewTopics(line, r)
	}
	for _, kind := range []string{enter, offer} {
		if i := slices.Index(r.topics[:len(r.topics)-1], kind); i >= 0 && !slices.Contains(r.kinds, kind) {
			p.reviewStrayKind(line, r, i)
		}
	}
	p.reviewStrayHome(line, r)
}

func (p *Policy) reviewNames(line int, r rule, kind string) {
	words := r.topics
	r.topics = nil
	for _, word := range words {
		if isWellFormed(kind, word) {
			continue
		}
		guessed := guessNames(word)
		if kind == offer {
			for i, name := range guessed {
				guessed[i] = withoutRole(name)
			}
		}
		r.topics = append(r.topics, guessed...)
		if len(p.warnings) < maxWarnings {
			p.warn(line, "has a malformed name after "+kind, "%.80q is not a plain name, and is interpreted as reserving %.200s; "+Spelling,
				word, cmp.Or(strings.Join(guessed, " "), "nothing"))
		}
	}
	p.guess(kind, r)
}

func (p *Policy) reviewTopics(line int, r rule) {
	if first := r.topics[0]; r.kinds != nil && len(r.topics) > 1 && isKindList(first) && !isRestriction(first) {
		p.warn(line, "has a kind where a topic is expected", "%.80q is read as a topic; separate kinds with commas, or write a topic of that name last", first)
	}
	needsNames := r.kinds != nil && !slices.ContainsFunc(r.kinds, hasTopics)
	for _, word := range r.topics {
		switch {
		case len(p.warnings) == maxWarnings:
			return
		case protocol.IsGroup(word) && !slices.Contains(r.kinds, enter):
			p.warn(line, "has a group where a topic is expected", "%.80q allows only a topic of that name; use an enter line to reserve a group", word)
		case IsOddTopic(word), len(word) > valid.MaxTopic:
			p.warn(line, "has a topic that is taken literally", "%.80q matches only itself; "+Spelling, word)
		case needsNames && !validPattern(word) && !slices.Contains(r.kinds, enter):
			p.warn(line, "has a name that matches nothing",
				"%.80q cannot name a map, port or service; write the name alone, without an option such as :owned or a port number", word)
		}
	}
}

// hasTopics reports whether the names after a kind are topics, which may be any text.
func hasTopics(kind string) bool {
	return kind != "write" && kind != "dial" && kind != "sp" && !isRestriction(kind)
}

// reviewStrayKind handles a rule whose topic i is "enter" or "offer". That results from "send enter workers" or from
// a missing line break.
func (p *Policy) reviewStrayKind(line int, r rule, i int) {
	kind := r.topics[i]
	r = withSenderBefore(r, i)
	words := r.topics[i+1:]
	r.topics = nil
	for _, word := range words {
		r.topics = append(r.topics, guessNames(word)...)
	}
	p.guess(kind, r)
	p.warn(line, "has "+kind+" among its topics",
		"as a precaution, the names after it are reserved; separate kinds with commas, put each rule on a separate line, or write the topic %q last", kind)
}

// reviewStrayHome handles "home *" among the topics. Without the star, home is an ordinary topic.
func (p *Policy) reviewStrayHome(line int, r rule) {
	for i := range len(r.topics) - 1 {
		if r.topics[i] != home || r.topics[i+1] != "*" {
			continue
		}
		r = withSenderBefore(r, i)
		r.topics = []string{"*"}
		p.guessedHomes = append(p.guessedHomes, r)
		p.warn(line, "has home among its topics",
			"as a precaution, it counts as a home line if there is no other; separate kinds with commas, put each rule on a separate line, or write the topic %q last", home)
		return
	}
}

// withSenderBefore handles a missing line break, as in "orders.*node:a enter x". If the topic before index i ends with
// a sender, it returns r with that sender.
func withSenderBefore(r rule, i int) rule {
	if i == 0 {
		return r
	}
	before := r.topics[i-1]
	if at := max(strings.LastIndex(before, "node:"), strings.LastIndex(before, "tag:")); at >= 0 {
		sender, _ := parseRule([]string{before[at:], "*", "*"}) // a malformed sender matches no node
		r.nodes, r.key, r.value = sender.nodes, sender.key, sender.value
	}
	return r
}

func (p *Policy) guess(kind string, r rule) {
	switch {
	case len(r.topics) == 0:
	case kind == enter:
		p.guessedGroups = append(p.guessedGroups, r)
	default:
		p.guessedOffers = append(p.guessedOffers, r)
	}
}

func (p *Policy) warn(line int, problem, detail string, args ...any) {
	if len(p.warnings) < maxWarnings {
		p.warnings = append(p.warnings, fileerr.Warning{Problem: fmt.Sprintf("line %d of the policy %s", line, problem), Detail: fmt.Sprintf(detail, args...)})
	}
}

func isWellFormed(kind, word string) bool {
	if kind == offer {
		return validPattern(word) && withoutRole(word) == word
	}
	shortest := strings.ReplaceAll(strings.TrimPrefix(word, "@"), "*", "x")
	if strings.Contains(word, "*") && validPattern(shortest) && !strings.HasPrefix(shortest, "group/") {
		return true // "app/*" matches the tag app/tier=web
	}
	// ValidGroup accepts any text as a tag's value, so also reject the characters that suggest a typo.
	return valid.Group("@"+shortest) == nil && !strings.ContainsAny(word, Separators+Quotes+ForeignWildcards+"[]{}()") && !strings.HasSuffix(word, "=")
}

// roles are the suffixes that package sp appends to a name when it advertises a service. Listings show them, as in
// payments/rep, but a policy refers to the bare name.
var roles = []string{"req", "rep", "push", "pull", "pub", "sub", "surveyor", "respondent", "pair", "pair1", "bus", "star"}

func withoutRole(name string) string {
	if at := strings.LastIndexByte(name, '/'); at > 0 && slices.Contains(roles, name[at+1:]) {
		return name[:at]
	}
	return name
}

func guessNames(word string) (patterns []string) {
	var key string // "role=" in role=web,db
	for item := range strings.FieldsFuncSeq(word, func(c rune) bool { return strings.ContainsRune(Separators, c) }) {
		name := guessName(item)
		if name == "" {
			continue
		}
		patterns = append(patterns, name)
		if at := strings.IndexByte(name, '='); at >= 0 {
			key = name[:min(at, valid.MaxTagKey)] + "="
		} else if key != "" {
			patterns = append(patterns, key+name)
		}
	}
	// An unclosed quote means that the value continues after a space, as in "team=site reliability".
	if last := len(patterns) - 1; last >= 0 && key != "" && strings.Count(word, `"`)%2+strings.Count(word, "'")%2 > 0 {
		patterns[last] += "*"
	}
	return patterns
}

// guessName strips quotes, brackets and prefixes from a name. It replaces everything from the first invalid character
// onward with a wildcard.
func guessName(item string) string {
	name := strings.Map(func(c rune) rune {
		if IsInvisible(c) || strings.ContainsRune(Quotes+"@", c) {
			return -1
		}
		return c
	}, item)
	name = strings.TrimLeftFunc(name, func(c rune) bool {
		return !alphanumeric(c) && !strings.ContainsRune("*="+ForeignWildcards, c)
	})
	name = strings.TrimRight(name, ")]}$")
	for _, prefix := range []string{"tag:", "group:", "group/"} {
		name = strings.TrimPrefix(name, prefix)
	}
	if strings.HasPrefix(name, "=") { // as in "role = web"
		name = "*" + name
	}
	if at := strings.IndexFunc(name, func(c rune) bool { return !alphanumeric(c) && !strings.ContainsRune("*=._-/", c) }); at >= 0 {
		return name[:at] + "*"
	}
	if strings.HasSuffix(name, "=") {
		return name + "*"
	}
	return name
}

func alphanumeric(c rune) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
}
