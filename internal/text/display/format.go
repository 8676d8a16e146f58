package display

import (
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
)

func Duration(d time.Duration) string {
	switch {
	case d < time.Millisecond:
		return d.Round(time.Microsecond).String()
	case d < time.Second:
		return d.Round(10 * time.Microsecond).String()
	case d < time.Minute:
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

// Count returns "1 node", "2 nodes" or "2 addresses".
func Count(n int, noun string) string {
	switch {
	case n == 1:
	case strings.HasSuffix(noun, "s"), strings.HasSuffix(noun, "sh"), strings.HasSuffix(noun, "x"):
		noun += "es"
	default:
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Wrap breaks s at white space into lines of at most width characters. A longer word is put on a separate line.
func Wrap(s string, width int) []string {
	var lines []string
	for word := range strings.FieldsSeq(s) {
		last := len(lines) - 1
		if last >= 0 && utf8.RuneCountInString(lines[last])+1+utf8.RuneCountInString(word) <= width {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

func Some(words []string) string {
	const most = 8
	if len(words) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(words[:most], ", "), len(words)-most)
	}
	return strings.Join(words, ", ")
}

// Clauses joins a problem with the details and advice that follow it. It joins them with a semicolon if the result
// contains no other, and as separate sentences otherwise. Each clause after the first must start with a word that may
// be capitalized.
func Clauses(clauses ...string) string {
	if text := strings.Join(clauses, "; "); strings.Count(text, "; ") <= 1 {
		return text
	}
	var text strings.Builder
	text.WriteString(clauses[0])
	for _, clause := range clauses[1:] {
		first, size := utf8.DecodeRuneInString(clause)
		text.WriteString(". " + strings.ToUpper(string(first)) + clause[size:])
	}
	return text.String()
}
