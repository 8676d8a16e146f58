package command

import (
	"fmt"
	"strings"
	"testing"
)

func TestTOMLLimits(t *testing.T) {
	deep := strings.Repeat("a.", 4000) + "a"
	var manyKeys strings.Builder
	for i := range maxTOMLKeys + 1 {
		fmt.Fprintf(&manyKeys, "k%d = 1\n", i)
	}
	for doc, want := range map[string]string{
		"# [[[\n" + deep + " = 1":                            "line 2: keys, tables and lists are nested",
		"[" + deep + "]":                                     "nested",
		"[[" + deep + "]]":                                   "nested",
		strings.Repeat(`"a" . `, 20) + "a = 1":               "nested",
		"x = " + strings.Repeat("[\n", 4000):                 "nested",
		"x = " + strings.Repeat("[1, ", 4000):                "nested",
		"x = " + strings.Repeat("{a = ", 4000):               "nested",
		"[a.b.c.d.e]\nf.g.h.i = 1":                           "nested",
		`x = """a""""` + "\n" + deep + " = 1":                "nested",
		`x = 'a\'` + "\n" + deep + " = 1":                    "nested",
		"[" + strings.Repeat("a", 40_000) + "]":              "256 bytes",
		"x = {'" + strings.Repeat("a", 300) + "' = 1}":       "256 bytes",
		manyKeys.String():                                    "line 10001: the file has more than 10000",
		"x = [" + strings.Repeat("{},", maxTOMLKeys+1) + "]": "more than 10000",
	} {
		if _, err := (schema{}).decode(doc); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %.200v, want %q", doc, err, want)
		}
	}
}

// Comments, strings and long lists do not count as nesting.
func TestOrdinaryTOMLIsWithinLimits(t *testing.T) {
	noise := strings.Repeat("a.b [{= ", 100)
	for _, doc := range []string{
		"# " + noise + "\r\nname = 'x' # it's " + noise,
		"join = [\n" + strings.Repeat("\"a.b.c.d.e.f.g.h.i.example.org:7946\", # [\n", 5000) + "]",
		strings.Repeat("[[handler]]\ntopic = ['a.*']\nexec = \"\"\"\n\"\\\"\" "+noise+"\n\"\"\"\nworker = '''"+noise+"'''\n", 500),
		`handler = [` + strings.Repeat(`{topic = ["a", "b"], exec = "x \" `+noise+`"}, `, 100) + "]\n[send]\ntimeout = 1.5",
	} {
		if err := checkTOMLLimits(doc); err != nil {
			t.Errorf("%.40q: %v", doc, err)
		}
	}
}
