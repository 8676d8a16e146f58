package mapset

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestParseSpecs(t *testing.T) {
	for texts, want := range map[string]string{
		"a b:owned c:24h d:90m e:10s a": "[a b:owned c:24h d:1h30m e:10s]",
		"a a:owned":                     "refer to the same map",
		"a:":                            "not a map option",
		"a:7":                           "in s, m, h or d",
		"a:7d":                          "a:168h",
		"a:-1h":                         "not a map option",
		"a:owned:1h":                    "not a map option",
		"a=owned":                       "after a colon",
	} {
		if got := fmt.Sprint(ParseSpecs(strings.Fields(texts))); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", texts, got, want)
		}
	}
}

func FuzzSpec(f *testing.F) {
	for _, text := range []string{"flags", "online:owned", "a/b:1h30m10.5s"} {
		fuzzing.Add(f, text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		fuzzing.LibraryAllocs(t, len(text), func() { _, _ = ParseSpec(text) })
		first, err := ParseSpec(text)
		if err != nil {
			return
		}
		if second, err := ParseSpec(first.String()); second != first {
			t.Errorf("%q is written as %s, and read as %s (%v)", text, first, second, err)
		}
	})
}
