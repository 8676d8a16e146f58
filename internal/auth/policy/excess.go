package policy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
)

// This file finds rules that allow too much. Every word after a rule's kinds is a topic, and there are no deny rules.
// An attempted exception, a comment in another syntax or a missing line break therefore adds topics. "parley ca policy"
// rejects such a rule. A node still loads it, with a warning, because older releases did.

// An excess describes a line that evidently allows more than its author intended.
type excess struct {
	line   int
	detail string // quotes the mistake, and gives the fix
}

// ExcessWarnings returns a warning for each excess. source is "the policy" or "the published policy".
func (p *Policy) ExcessWarnings(source string) (warnings []fileerr.Warning) {
	for _, e := range p.excesses {
		warnings = append(warnings, fileerr.Warning{Problem: fmt.Sprintf("line %d of %s %s", e.line, source, AllowsTooMuch), Detail: e.detail})
	}
	return warnings
}

func (p *Policy) noteExcess(line int, detail string) {
	if detail != "" && len(p.excesses) < maxWarnings {
		p.excesses = append(p.excesses, excess{line, detail})
	}
}

func (p *Policy) reviewExcess(line int, r rule) {
	if len(p.excesses) == maxWarnings {
		return
	}
	for _, check := range []func(rule) string{joinedRule, foreignComment, exception, kindAfterStar, starAmongTopics} {
		if detail := check(r); detail != "" {
			p.noteExcess(line, detail)
			return
		}
	}
}

// joinedRule finds a second rule among the topics, as in "node:* send orders.*tag:role=admin * *".
func joinedRule(r rule) string {
	for i := range r.topics {
		if sender := ruleAt(r.topics[i:]); sender != "" {
			return fmt.Sprintf("the line contains two rules, so the names in the second apply to the sender of the first; start a new line before %.80q", sender)
		}
	}
	return ""
}

// ruleAt detects a second rule that a missing line break has joined to words[0], as in "orders.*node:a send x". It
// returns that rule's sender, or "".
func ruleAt(words []string) (sender string) {
	if len(words) < 3 || words[1] != "*" && !isKindList(words[1]) {
		return ""
	}
	at := max(strings.LastIndex(words[0], "node:"), strings.LastIndex(words[0], "tag:"))
	if at < 0 {
		return ""
	}
	return words[0][at:]
}

func isKindList(word string) bool {
	for kind := range strings.SplitSeq(word, ",") {
		if !slices.Contains(kinds, kind) {
			return false
		}
	}
	return true
}

// foreignComment finds a comment in the syntax of another language, as in "orders // and later deploy".
func foreignComment(r rule) string {
	for _, word := range r.topics[:len(r.topics)-1] {
		isBlockComment := word == "/*" && strings.HasSuffix(r.topics[len(r.topics)-1], "*/")
		if word == "//" || word == "--" || word == ";" || isBlockComment {
			return fmt.Sprintf("%q does not start a comment, so the words after it are allowed too; start a comment with #", word)
		}
	}
	return ""
}

var exceptionWords = []string{"not", "except", "excluding", "but", "without", "deny"}

// exception finds an attempt to deny a name, as in "* !deploy" or "orders.* except orders.delete".
func exception(r rule) string {
	const advice = "a policy has no deny rules; list only the names to allow"
	var wildcard string
	for _, word := range r.topics {
		isKeyword := slices.ContainsFunc(exceptionWords, func(keyword string) bool { return strings.EqualFold(keyword, word) })
		switch {
		case isKeyword && len(r.topics) > 1:
			return fmt.Sprintf("%q excludes nothing, because %s, and give a topic named %[1]q a separate line", word, advice)
		case word[0] == '!', wildcard != "" && strings.ContainsAny(word[:1], "-^~") && Match(wildcard, word[1:]):
			return fmt.Sprintf("%.80q excludes nothing, because %s", word, advice)
		case strings.Contains(word, "*"):
			wildcard = word
		}
	}
	return ""
}

// kindAfterStar finds a stray star that is parsed as the kinds, as in "node:web- * send orders".
func kindAfterStar(r rule) string {
	if r.kinds != nil || len(r.topics) < 2 || !isKindList(r.topics[0]) {
		return ""
	}
	return fmt.Sprintf("the * before %.80q allows every kind of message; remove the *, or write a topic of that name last", r.topics[0])
}

// starAmongTopics finds a lone star that makes the other topics meaningless, as in "orders. *".
func starAmongTopics(r rule) string {
	isStar := func(word string) bool { return strings.Trim(word, "*") == "" }
	other := slices.IndexFunc(r.topics, func(word string) bool { return !isStar(word) })
	if !r.isForMessages() || other < 0 || !slices.ContainsFunc(r.topics, isStar) {
		return ""
	}
	return fmt.Sprintf("the lone * allows every topic, so %.80q has no effect; remove the *, or write it as the only topic", r.topics[other])
}

// restrictionInComment finds an enter, offer or home rule that was appended to a comment without a line break.
// The names that it should reserve would stay open to all nodes.
func restrictionInComment(comment string) string {
	if !strings.Contains(comment, "node:") && !strings.Contains(comment, "tag:") {
		return ""
	}
	words := strings.Fields(comment)
	for i, word := range words {
		sender := ruleAt(words[i:])
		before := strings.TrimSuffix(word, sender)
		if sender == "" || before == "" || !endsLikeASentence(before) {
			continue // a rule after a space or in quotes was commented out on purpose
		}
		if slices.ContainsFunc(strings.Split(words[i+1], ","), isRestriction) {
			return fmt.Sprintf("its comment runs into a rule, which therefore restricts nothing; start a new line before %.80q", sender)
		}
	}
	return ""
}

func endsLikeASentence(text string) bool {
	last := rune(text[len(text)-1])
	return alphanumeric(last) || last == '.'
}
