package wiretext

import "strings"

// WithoutSuggestion removes a suggestion, and everything after it, from a message for a caller with limited rights.
//
// The suggestions of other nodes arrive only as text, which is then embedded in faults, receipts and stored jobs. The
// filter therefore runs on the finished message, where it also removes this node's suggestions.
func WithoutSuggestion(text string) string {
	if before, _, found := strings.Cut(text, DidYouMean); found {
		return strings.TrimRight(before, " (;")
	}
	return text
}
