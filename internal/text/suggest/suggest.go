// Package suggest finds the closest matches for a mistyped name, for "did you mean" hints.
package suggest

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Word returns the candidate that is closest to word, or "" if none is close. Close means at most one edit (an
// insertion, deletion, substitution or transposition) per three letters, or one edit for shorter words. Case is
// ignored. Of equally close candidates, the first wins.
func Word(word string, candidates []string) string {
	word = strings.ToLower(word)
	best, bestDistance := "", max(1, len(word)/3)+1
	for _, c := range candidates {
		if d := distance(word, strings.ToLower(c), bestDistance); d < bestDistance {
			best, bestDistance = c, d
		}
	}
	return best
}

// Words returns up to three close candidates, the closest first. It suits short, similar names, such as those of nodes.
// It allows one edit per two letters, and two edits at most.
func Words(word string, candidates []string) []string {
	word = strings.ToLower(word)
	var byDistance [3][]string
	limit := min(2, len(word)/2) + 1
	for _, c := range candidates {
		if d := distance(word, strings.ToLower(c), limit); d < limit {
			byDistance[d] = append(byDistance[d], c)
		}
	}
	for _, words := range byDistance {
		slices.Sort(words)
	}
	near := slices.Concat(byDistance[:]...)
	return near[:min(3, len(near))]
}

// Hint returns the end of an error message about an unknown word: "; did you mean X? (rest)" if a candidate is close
// to word, and "; rest" otherwise.
func Hint(word string, candidates []string, rest string) string {
	return Offer(Word(word, candidates), rest)
}

// Offer is like [Hint] for a suggestion that the caller has chosen. near may be empty.
func Offer(near, rest string) string {
	if near != "" {
		return "; " + wiretext.DidYouMean + near + "? (" + rest + ")"
	}
	return "; " + rest
}

func distance(a, b string, limit int) int {
	if len(a)-len(b) >= limit || len(b)-len(a) >= limit {
		return limit
	}
	n := len(b) + 1
	rows := slices.Grow(make([]int, 0, 3*64), 3*n) // stays on the stack for short names
	older, old, row := rows[:n], rows[n:2*n], rows[2*n:3*n]
	for j := range old {
		old[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			row[j] = min(row[j-1]+1, old[j]+1, old[j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], older[j-2]+1)
			}
		}
		if slices.Min(row) >= limit {
			return limit
		}
		older, old, row = old, row, older
	}
	return min(old[len(b)], limit)
}
