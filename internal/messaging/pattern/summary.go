package pattern

import (
	"iter"
	"maps"
	"strings"
)

func Head(p string) (head string, hasStar bool) {
	head, _, hasStar = strings.Cut(p, "*")
	return head, hasStar
}

// Overlaps reports whether some topic matches both p and prefix. p must be a valid pattern, and prefix a topic or a
// string with a trailing *.
func Overlaps(p, prefix string) bool {
	start, isOpen := Head(prefix)
	if !isOpen {
		return Match(p, prefix)
	}
	for {
		literal, rest, star := strings.Cut(p, "*")
		if strings.HasPrefix(literal, start) {
			return true
		}
		after, ok := strings.CutPrefix(start, literal)
		if !ok || !star {
			return false
		}
		dot := strings.IndexByte(after, '.')
		if rest == "" || dot < 0 {
			return true
		}
		p, start = rest, after[dot:]
	}
}

// Summarize shrinks a set of patterns in place until it has at most count entries with at most bytes of text. It
// replaces patterns by a common prefix with a final star, so the set still matches every topic that it matched before.
// A prefix gets the highest value of the patterns that it replaces. count and bytes must be positive.
func Summarize(set map[string]uint64, count, bytes int) {
	for len(set) > count || textSize(set) > bytes {
		prefix := crowdedPrefix(set)
		var highest uint64
		maps.DeleteFunc(set, func(p string, value uint64) bool {
			if !strings.HasPrefix(p, prefix) {
				return false
			}
			highest = max(highest, value)
			return true
		})
		set[prefix+"*"] = highest
	}
}

func textSize(set map[string]uint64) (bytes int) {
	for p := range set {
		bytes += len(p)
	}
	return bytes
}

// crowdedPrefix picks a prefix to summarize. Among the prefixes that are more than half as common as the most common
// one, it returns the longest. It therefore prefers "shop.orders." to "shop." if most patterns are orders. It returns
// "" if no two patterns share a prefix.
func crowdedPrefix(set map[string]uint64) (longest string) {
	counts := make(map[string]int)
	most := 0
	for p := range set {
		for prefix := range prefixes(p) {
			counts[prefix]++
			most = max(most, counts[prefix])
		}
	}
	for prefix, count := range counts {
		isLonger := len(prefix) > len(longest) || len(prefix) == len(longest) && prefix < longest
		if count > 1 && count > most/2 && isLonger {
			longest = prefix
		}
	}
	return longest
}

// prefixes yields the prefixes of p after which a variable part is likely to start: those that end in a separator, and
// those that are followed by the first digit of a number.
func prefixes(p string) iter.Seq[string] {
	isDigit := func(c byte) bool { return '0' <= c && c <= '9' }
	return func(yield func(string) bool) {
		head, _ := Head(p)
		for n := 1; n <= len(head) && n < len(p); n++ {
			isBoundary := strings.IndexByte("./:-_", p[n-1]) >= 0 || isDigit(p[n]) && !isDigit(p[n-1])
			if isBoundary && !yield(p[:n]) {
				return
			}
		}
	}
}
