package suggest

import (
	"slices"
	"testing"
)

func TestWords(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want int
	}{
		{"", "", 0}, {"a", "", 1}, {"node1", "node1", 0}, {"node1", "node2", 1}, {"noed1", "node1", 1},
		{"nod1", "node1", 1}, {"nodee1", "node1", 1}, {"kitten", "sitting", 3}, {"ab", "ba", 1},
	} {
		if got := distance(c.a, c.b, 9); got != c.want || distance(c.b, c.a, 9) != c.want {
			t.Errorf("%q to %q: %d, want %d", c.a, c.b, got, c.want)
		}
	}
	names := []string{"db-1", "db-2", "db-3", "web-1", "db-11"}
	for name, want := range map[string][]string{"db1": {"db-1"}, "db-12": {"db-1", "db-11", "db-2"}, "x": nil, "cache-7": nil} {
		if got := Words(name, names); !slices.Equal(got, want) {
			t.Errorf("similar to %s: %v, want %v", name, got, want)
		}
	}
}
