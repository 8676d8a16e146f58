// Package policy parses and evaluates access control policies, and finds their mistakes. The scopes of gateway tokens
// use the same syntax for names and topics.
package policy

import (
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/unicode15"
)

// The separators, quotes and wildcards of other configuration languages. They have no such meaning in a policy's names
// and topics.
const (
	Separators       = ",;|"
	Quotes           = "\"'`“”„‘’«»"
	ForeignWildcards = ">+%?#"
)

// Spelling is the advice for a word that contains Separators, Quotes or ForeignWildcards.
const Spelling = "separate names by spaces, without quotes, and use * as the only wildcard"

// AllowsTooMuch is the end of the warning about a line that allows more than its author probably intended. "parley
// doctor" recognizes the warning in a node's report by this text.
const AllowsTooMuch = wiretext.AllowsTooMuch

// PublishedPolicy is how a warning refers to the charter's policy, as opposed to a node's own file.
const PublishedPolicy = wiretext.PublishedPolicy

// Match reports whether s matches a pattern in which * matches any sequence of bytes.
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

// IsOddTopic reports whether word looks like a list, a quoted topic or another broker's wildcard pattern.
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

// IsInvisible reports whether c is unprintable or the result of an encoding error. The result affects what a malformed
// rule reserves, so it must be the same on every node.
func IsInvisible(c rune) bool { return !unicode15.IsPrint(c) || c == unicode.ReplacementChar }
