package wiretext

import "strings"

// CutSuggestion splits the text of a node's rejection. aside is the node's suggestion, including the punctuation
// before it and anything after it, or "" if there is no suggestion.
func CutSuggestion(text string) (before, aside string) {
	before, _, found := strings.Cut(text, DidYouMean)
	if found {
		before = strings.TrimRight(before, " (;")
	}
	return before, text[len(before):]
}
