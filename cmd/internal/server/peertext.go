package server

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file parses text from the rejections of other nodes.
// Package wiretext pins the phrases.

// withoutSuggestion removes a suggestion, and everything after it, from a message for a caller with scopes.
//
// The suggestions of other nodes arrive only as text, which is then embedded in faults, receipts and stored jobs. The
// filter therefore runs on the finished message, where it also removes this agent's suggestions.
func withoutSuggestion(text string) string {
	if before, _, found := strings.Cut(text, wiretext.DidYouMean); found {
		return strings.TrimRight(before, " (;")
	}
	return text
}
