// Package display formats text for the commands' output and the agent's error messages. It escapes text from other
// nodes, formats durations and counts, and wraps lines to the terminal's width.
//
// Printable Unicode characters are written unchanged. Control characters, direction marks and invalid UTF-8 become Go
// escape sequences, so text from the network cannot move the cursor or hide other text.
package display

import (
	"bytes"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Line escapes s so that it stays on one line. Quotes and backslashes are kept,
// so escaping twice changes nothing.
func Line(s string) string { return string(appendEscaped(nil, []byte(s), "")) }

// AppendText appends text to dst, escaped as by [Line] except for newlines and tabs.
func AppendText(dst, text []byte) []byte { return appendEscaped(dst, text, "\n\t") }

// Word returns s if it is one printable word, and s in quotes otherwise.
func Word(s string) string {
	if s == "" || strings.Contains(s, " ") || Line(s) != s {
		return strconv.Quote(s)
	}
	return s
}

// Tag returns KEY=VALUE, with the value in quotes if it could be mistaken for several tags or for a quoted value.
func Tag(key, value string) string {
	if strings.ContainsAny(value, `,; "`) || Line(value) != value {
		value = strconv.Quote(value)
	}
	return Line(key) + "=" + value
}

var plainWord = regexp.MustCompile(`^@?\w[\w.:,/=-]*$`)

// Argument returns s for use in a suggested command line, or placeholder if a shell or program could interpret s as
// more than a plain word. Use it for names and topics, which other nodes control.
func Argument(s, placeholder string) string {
	if !plainWord.MatchString(s) || strings.HasPrefix(s, "exec:") {
		return placeholder
	}
	return s
}

func appendEscaped(dst, text []byte, keep string) []byte {
	for len(text) > 0 {
		r, n := utf8.DecodeRune(text)
		if valid := r != utf8.RuneError || n > 1; valid && (unicode.IsPrint(r) || strings.ContainsRune(keep, r)) {
			dst = append(dst, text[:n]...)
		} else {
			quoted := strconv.Quote(string(text[:n]))
			dst = append(dst, quoted[1:len(quoted)-1]...)
		}
		text = text[n:]
	}
	return dst
}

// JSON escapes the unprintable characters that encoding/json leaves in its
// compact output. The result decodes to the same value.
func JSON(encoded []byte) []byte {
	unprintable := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
	if !bytes.ContainsFunc(encoded, unprintable) {
		return encoded
	}
	var out []byte
	for _, r := range string(encoded) {
		if !unprintable(r) {
			out = utf8.AppendRune(out, r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			out = fmt.Appendf(out, `\u%04x`, unit)
		}
	}
	return out
}
