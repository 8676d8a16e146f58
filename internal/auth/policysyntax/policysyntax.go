// Package policysyntax has the rules for a name or topic in a line of a policy. The scopes of the gateway share them.
package policysyntax

import (
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Characters that have a meaning in other languages, and none in a policy.
const (
	Separators       = ",;|"
	Quotes           = "\"'`“”„‘’«»"
	ForeignWildcards = ">+%?#"
)

// Spelling is the advice for a word with one of those.
const Spelling = "separate names by spaces, without quotes, and use * as the only wildcard"

// AllowsTooMuch ends the warning about a line that evidently allows more than its author meant.
// The doctor recognizes that warning in a node's report by these words.
const AllowsTooMuch = wiretext.AllowsTooMuch

// PublishedPolicy is how a warning refers to the charter's policy, as opposed to a node's own file.
const PublishedPolicy = wiretext.PublishedPolicy

// Match compares s with a pattern in which * stands for any number of bytes.
func Match(pattern, s string) bool {
	first, rest, star := strings.Cut(pattern, "*")
	if !star {
		return pattern == s
	}
	s, ok := strings.CutPrefix(s, first)
	if !ok {
		return false
	}
	for {
		var part string
		part, rest, star = strings.Cut(rest, "*")
		if !star {
			return strings.HasSuffix(s, part)
		}
		at := strings.Index(s, part)
		if at < 0 {
			return false
		}
		s = s[at+len(part):]
	}
}

// IsOddTopic reports whether a word looks like a list, a quoted topic or a pattern of another broker.
func IsOddTopic(word string) bool {
	if strings.ContainsAny(word, Separators+Quotes) || strings.ContainsFunc(word, IsInvisible) {
		return true
	}
	for token := range strings.FieldsFuncSeq(word, func(c rune) bool { return c == '.' || c == '/' }) {
		if len(token) == 1 && strings.Contains(ForeignWildcards, token) {
			return true
		}
	}
	return false
}

// IsInvisible reports whether a reader of a policy may overlook c.
func IsInvisible(c rune) bool { return !unicode.IsPrint(c) || c == unicode.ReplacementChar }
