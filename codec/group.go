package codec

import "strings"

// MaxGroup is the length in bytes of the longest name that a node can enter, without its '@'.
const MaxGroup = 57

const groupAllowed = "@NAME, of 1 to 57 bytes of a-z A-Z 0-9 . _ - that begin with a letter or digit, or a tag as @KEY=VALUE"

// IsGroup reports whether s addresses a group rather than a node: it begins with '@'.
func IsGroup(s string) bool { return s != "" && s[0] == '@' }

// ValidGroup reports whether s can address a group: "@workers" for the nodes that entered it,
// or "@role=web" for the nodes with that tag. nil or *NameError.
func ValidGroup(s string) error {
	if !IsGroup(s) {
		return &NameError{What: "group", Value: s, Reason: "does not begin with '@'", Allowed: groupAllowed}
	}
	if key, value, isTag := strings.Cut(s[1:], "="); isTag {
		return ValidTag(key, value)
	}
	err := validWord("group name", s[1:], MaxGroup, false)
	if e, ok := err.(*NameError); ok {
		e.Allowed = groupAllowed
	}
	return err
}

// ValidTarget reports whether s can address a node or a group. nil or *NameError.
func ValidTarget(s string) error {
	if IsGroup(s) {
		return ValidGroup(s)
	}
	return ValidName(s)
}
