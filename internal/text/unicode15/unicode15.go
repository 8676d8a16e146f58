// Package unicode15 classifies characters according to Unicode 15.0. Use it wherever nodes must agree on the result,
// because package unicode gains characters with new versions of Go.
package unicode15

import (
	"unicode"

	"golang.org/x/text/unicode/rangetable"
)

var assigned = rangetable.Assigned("15.0.0")

// IsPrint is like [unicode.IsPrint], but returns false for characters that are newer than Unicode 15.0.
func IsPrint(c rune) bool { return unicode.IsPrint(c) && unicode.Is(assigned, c) }
