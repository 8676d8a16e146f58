package codec

import (
	"fmt"
	"unicode"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/text/unicode15"
)

// ValidName checks that s is a valid node name: 1 to 63 bytes of a-z A-Z 0-9 . _ -, beginning with a letter or
// digit. It returns nil or a *NameError.
func ValidName(s string) error { return validWord("node name", s, MaxName, false) }

// ValidService checks that s is a valid service name: 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a
// letter or digit. It returns nil or a *NameError.
func ValidService(s string) error { return validWord("service name", s, MaxService, true) }

// ValidTopic checks that s is a valid topic: 0 to 255 bytes of UTF-8 without control characters. It returns
// nil or a *NameError.
//
// ValidTopic accepts topics that begin with '$', but those are reserved for Parley. Code that accepts topics
// from users must reject them.
func ValidTopic(s string) error {
	return validText("topic", s, MaxTopic, func(c rune) bool { return !unicode.IsControl(c) },
		"0 to 255 bytes of UTF-8 without control characters")
}

// ValidTagKey checks that s is a valid tag key: 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a letter
// or digit. It returns nil or a *NameError.
func ValidTagKey(s string) error { return validWord("tag key", s, MaxTagKey, true) }

// ValidTag checks that a tag is valid. The key must satisfy ValidTagKey, and the value must be 0 to 128 bytes
// of UTF-8, with only the printable characters of Unicode 15, which include the space. It returns nil or a *NameError.
func ValidTag(key, value string) error {
	if err := ValidTagKey(key); err != nil {
		return err
	}
	// Every release must accept the same characters, because one invalid tag makes a peer reject all of a node's metadata.
	return validText("tag value", value, MaxTagValue, unicode15.IsPrint,
		"0 to 128 bytes of printable UTF-8 without control characters or characters newer than Unicode 15")
}

func validWord(what, s string, limit int, slash bool) error {
	if s == "" || len(s) > limit {
		return wordError(what, s, limit, slash, lengthReason(s))
	}
	for i := range len(s) {
		c := s[i]
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || i > 0 && (c == '.' || c == '_' || c == '-' || c == '/' && slash) {
			continue
		}
		if i == 0 && c < utf8.RuneSelf {
			return wordError(what, s, 0, slash, fmt.Sprintf("begins with %q", c))
		}
		if c < utf8.RuneSelf {
			return wordError(what, s, 0, slash, fmt.Sprintf("contains %q at byte %d", c, i))
		}
		return wordError(what, s, 0, slash, fmt.Sprintf("contains byte %#x at offset %d", c, i))
	}
	return nil
}

func wordError(what, s string, limit int, slash bool, reason string) error {
	allowed := "1 to 63 bytes of a-z A-Z 0-9 . _ - that begin with a letter or digit"
	if slash {
		allowed = "1 to 63 bytes of a-z A-Z 0-9 . _ - / that begin with a letter or digit"
	}
	if s == "" {
		limit = 0
	}
	return &NameError{What: what, Value: s, Reason: reason, Allowed: allowed, limit: limit}
}

func validText(what, s string, limit int, ok func(rune) bool, allowed string) error {
	if len(s) > limit {
		return &NameError{What: what, Value: s, Reason: lengthReason(s), Allowed: allowed, limit: limit}
	}
	for i, c := range s {
		if ' ' <= c && c <= '~' {
			continue
		}
		if _, size := utf8.DecodeRuneInString(s[i:]); c == utf8.RuneError && size == 1 {
			return &NameError{What: what, Value: s, Reason: fmt.Sprintf("is not UTF-8 at byte %d", i), Allowed: allowed}
		}
		if !ok(c) {
			return &NameError{What: what, Value: s, Reason: fmt.Sprintf("contains %U at byte %d", c, i), Allowed: allowed}
		}
	}
	return nil
}

func lengthReason(s string) string {
	if s == "" {
		return "is empty"
	}
	return fmt.Sprintf("is %d bytes long", len(s))
}
