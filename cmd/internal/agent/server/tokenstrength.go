package server

import (
	"regexp"
	"strings"
)

// A token without a scope has all rights, so a heading, an underline or a placeholder in a token file opens the
// gateway to anybody who guesses it. Such tokens cause a warning but stay valid, because existing token files may
// contain them.

const (
	minUnpredictable = 10 // minimum length of a random token, counting a word as one character
	minDistinct      = 5  // minimum number of distinct characters in a random token
)

var (
	hostName   = regexp.MustCompile(`^[a-z0-9-]+(\.[a-z0-9-]+)*\.[a-z]{2,12}$`)
	letterRun  = regexp.MustCompile(`[A-Z]?[a-z]{3,}|[A-Z]{4,}`)
	consonants = regexp.MustCompile(`[^aeiouy]{5}`)
)

// looksRandom reports whether a token may have come from a generator. It is a heuristic for catching mistakes,
// and does not prove that a token is strong.
func looksRandom(token string) bool {
	if hostName.MatchString(token) {
		return false
	}
	withoutWords := letterRun.ReplaceAllStringFunc(token, func(run string) string {
		if isPronounceable(run) {
			return run[:1]
		}
		return run
	})
	unpredictable, distinct := 0, make(map[rune]bool)
	var previous rune
	for _, c := range withoutWords {
		isSeparator := strings.ContainsRune("-._~/=", c)
		if !isSeparator && c != previous && c != previous+1 {
			unpredictable++
			distinct[c] = true
		}
		previous = c
	}
	return unpredictable >= minUnpredictable && len(distinct) >= minDistinct
}

func isPronounceable(letters string) bool {
	letters = strings.ToLower(letters)
	isHex := strings.Trim(letters, "abcdef") == ""
	return !isHex && strings.ContainsAny(letters, "aeiouy") && !consonants.MatchString(letters)
}
