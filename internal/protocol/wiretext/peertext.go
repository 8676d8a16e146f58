package wiretext

import "strings"

// CutSuggestion splits the text with which a node has rejected a message. aside is the node's suggestion with the
// punctuation before it and anything after it, or "" if the text has no suggestion.
func CutSuggestion(text string) (before, aside string) {
	before, _, found := strings.Cut(text, DidYouMean)
	if found {
		before = strings.TrimRight(before, " (;")
	}
	return before, text[len(before):]
}
