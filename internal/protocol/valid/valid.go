// Package valid checks the names that nodes exchange. Package codec exports the checks that users need.
package valid

import (
	"fmt"
	"unicode"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/text/unicode15"
)

// Maximum lengths, in bytes.
const (
	MaxName     = 63  // a node name, see Name
	MaxService  = 63  // a service name, see Service
	MaxTopic    = 255 // a topic, see Topic
	MaxKey      = 64  // an idempotency key, see Key
	MaxTagKey   = 63  // a tag's key, see Tag
	MaxTagValue = 128 // a tag's value, see Tag
	MaxURL      = 128 // an endpoint's URL, see ValidEndpoint
)

// Name implements codec.ValidName.
func Name(s string) error { return validWord("node name", s, MaxName, false) }

// Service checks that s is a valid service name: 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a
// letter or digit. It returns nil or a *NameError.
func Service(s string) error { return validWord("service name", s, MaxService, true) }

// Topic implements codec.ValidTopic.
func Topic(s string) error {
	return Text("topic", s, MaxTopic, func(c rune) bool { return !unicode.IsControl(c) },
		"0 to 255 bytes of UTF-8 without control characters")
}

// TagKey checks that s is a valid tag key: 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a letter
// or digit. It returns nil or a *NameError.
func TagKey(s string) error { return validWord("tag key", s, MaxTagKey, true) }

// Tag implements codec.ValidTag.
func Tag(key, value string) error {
	if err := TagKey(key); err != nil {
		return err
	}
	// Every release must accept the same characters, because one invalid tag makes a peer reject all of a node's metadata.
	return Text("tag value", value, MaxTagValue, unicode15.IsPrint,
		"0 to 128 bytes of printable UTF-8 without control characters or characters newer than Unicode 15")
}

func validWord(what, s string, limit int, slash bool) error {
	if s == "" || len(s) > limit {
		return wordError(what, s, limit, slash, LengthReason(s))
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

// Text checks that s is UTF-8 of at most limit bytes, and that ok accepts its characters beyond printable ASCII.
func Text(what, s string, limit int, ok func(rune) bool, allowed string) error {
	if len(s) > limit {
		return &NameError{What: what, Value: s, Reason: LengthReason(s), Allowed: allowed, limit: limit}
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

func LengthReason(s string) string {
	if s == "" {
		return "is empty"
	}
	return fmt.Sprintf("is %d bytes long", len(s))
}

// Key checks that s is a valid idempotency key: 0 to 64 bytes of UTF-8 without control characters. It
// returns nil or a *NameError.
func Key(s string) error {
	return Text("key", s, MaxKey, func(c rune) bool { return !unicode.IsControl(c) },
		"0 to 64 bytes of UTF-8 without control characters")
}

// Listener checks that s is a valid listener name: 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a
// letter or digit. It returns nil or a *NameError.
func Listener(s string) error { return validWord("listener name", s, MaxService, true) }
