package valid

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol"
)

// MaxGroup is the maximum length of a group name in bytes, excluding the '@'.
const MaxGroup = 57

const groupAllowed = "@NAME, of 1 to 57 bytes of a-z A-Z 0-9 . _ - that begin with a letter or digit, or a tag as @KEY=VALUE"

// Group checks that s is a valid group address, such as "@workers" for the nodes that entered that group,
// or "@role=web" for the nodes with that tag. It returns nil or a *NameError.
func Group(s string) error {
	if !protocol.IsGroup(s) {
		return &NameError{What: "group", Value: s, Reason: "does not begin with '@'", Allowed: groupAllowed}
	}
	if key, value, isTag := strings.Cut(s[1:], "="); isTag {
		return Tag(key, value)
	}
	err := validWord("group name", s[1:], MaxGroup, false)
	if e, ok := err.(*NameError); ok {
		e.Allowed = groupAllowed
	}
	return err
}

// Target checks that s is a valid node name or group address. It returns nil or a *NameError.
func Target(s string) error {
	if protocol.IsGroup(s) {
		return Group(s)
	}
	return Name(s)
}
