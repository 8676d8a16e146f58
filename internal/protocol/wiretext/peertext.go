package wiretext

import "strings"

// CutSuggestion splits the text of a node's rejection before its "did you mean" suggestion. aside is the rest of the
// text, starting with the punctuation before the suggestion, or "" if there is no suggestion.
func CutSuggestion(text string) (before, aside string) {
	before, _, found := strings.Cut(text, DidYouMean)
	if found {
		before = strings.TrimRight(before, " (;")
	}
	return before, text[len(before):]
}
