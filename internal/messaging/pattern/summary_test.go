package pattern

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func allTexts(alphabet string, length int) []string {
	texts := []string{""}
	for i := 0; len(texts[i]) < length; i++ {
		for _, c := range alphabet {
			texts = append(texts, texts[i]+string(c))
		}
	}
	return texts
}

func TestOverlapsAgreesWithMatch(t *testing.T) {
	topics := allTexts("ab.", 7)
	for _, p := range allTexts("ab.*", 4) {
		if Check(p) != nil {
			continue
		}
		matched := slices.DeleteFunc(slices.Clone(topics), func(topic string) bool { return !Match(p, topic) })
		for _, start := range allTexts("ab.", 3) {
			want := slices.ContainsFunc(matched, func(topic string) bool { return strings.HasPrefix(topic, start) })
			if got := Overlaps(p, start+"*"); got != want {
				t.Errorf("Overlaps(%q, %q) = %v, want the opposite", p, start+"*", got)
			}
			if got := Overlaps(p, start); got != Match(p, start) {
				t.Errorf("Overlaps(%q, %q) = %v, want the opposite", p, start, got)
			}
		}
	}
}

func TestSummarize(t *testing.T) {
	numbered := func(format string, count int) (texts []string) {
		for i := range count {
			texts = append(texts, fmt.Sprintf(format, i+1))
		}
		return texts
	}
	for _, c := range []struct {
		texts        []string
		count, bytes int
		want         string
	}{
		{[]string{"a", "b.c"}, 2, 100, "map[a:1 b.c:2]"},
		{[]string{"a", "b", "c"}, 2, 100, "map[*:3]"},
		{append(numbered("shop.orders.%d", 20), "shop.state"), 8, 1000, "map[shop.orders.*:20 shop.state:21]"},
		{append(numbered("job%d", 20), "state"), 8, 1000, "map[job*:20 state:21]"},
		{numbered("things.%d.*.state", 20), 100, 50, "map[things.*:20]"},
		{append(numbered("a.%d", 3), "a.*"), 2, 100, "map[a.*:4]"},
		{[]string{"*.a", "*.b", "*"}, 2, 100, "map[*:3]"},
		{[]string{"long"}, 1, 1, "map[*:1]"},
	} {
		set := make(map[string]uint64)
		for i, text := range c.texts {
			set[text] = uint64(i + 1)
		}
		Summarize(set, c.count, c.bytes)
		if got := fmt.Sprint(set); got != c.want {
			t.Errorf("%v becomes %s, want %s", c.texts, got, c.want)
		}
		for p := range maps.Keys(set) {
			if err := Check(p); err != nil {
				t.Errorf("%q: %v", p, err)
			}
		}
	}
}
