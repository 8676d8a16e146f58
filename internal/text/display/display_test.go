package display

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestEscape(t *testing.T) {
	for _, c := range []struct{ in, line, text, word string }{
		{"", "", "", `""`},
		{"žluť漢", "žluť漢", "žluť漢", "žluť漢"},
		{`a "b" \`, `a "b" \`, `a "b" \`, `"a \"b\" \\"`},
		{"a\n\tb\r", `a\n\tb\r`, "a\n\tb\\r", `"a\n\tb\r"`},
		{"\x1b[2J\u202e", `\x1b[2J\u202e`, `\x1b[2J\u202e`, `"\x1b[2J\u202e"`},
		{"\x9b2J", `\x9b2J`, `\x9b2J`, `"\x9b2J"`},
	} {
		got := []string{Line(c.in), string(AppendText(nil, []byte(c.in))), Word(c.in)}
		if want := []string{c.line, c.text, c.word}; !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", c.in, got, want)
		}
	}
}

func FuzzEscape(f *testing.F) {
	fuzzing.Add(f, "a\u009b2J\x7f\u202ebc\u2028d é 漢 \U000e0001\n")
	fuzzing.Add(f, "\xff\\\"\ufffd")
	f.Fuzz(func(t *testing.T, s string) {
		encoded, _ := json.Marshal(s)
		for _, out := range []string{Line(s), Word(s), string(JSON(encoded))} {
			if !utf8.ValidString(out) || strings.ContainsFunc(out, func(r rune) bool { return !unicode.IsPrint(r) }) || Line(out) != out {
				t.Errorf("%q became %q", s, out)
			}
		}
		var back string
		if err := json.Unmarshal(JSON(encoded), &back); err != nil || utf8.ValidString(s) && back != s {
			t.Errorf("%q decodes as %q: %v", s, back, err)
		}
	})
}

func TestCount(t *testing.T) {
	got := []string{Count(1, "node"), Count(0, "node"), Count(2, "address"), Count(2, "push")}
	if want := []string{"1 node", "0 nodes", "2 addresses", "2 pushes"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWrap(t *testing.T) {
	got := Wrap("žluť ab\ncd unbreakable e", 7)
	if want := []string{"žluť ab", "cd", "unbreakable", "e"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestClausesHaveAtMostOneSemicolon(t *testing.T) {
	for want, clauses := range map[string][]string{
		"failed":                        {"failed"},
		"failed; retry":                 {"failed", "retry"},
		"failed. Line 2 is lost. Retry": {"failed", "line 2 is lost", "retry"},
		"failed; log in. Then retry":    {"failed; log in", "then retry"},
	} {
		if got := Clauses(clauses...); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTag(t *testing.T) {
	for value, want := range map[string]string{
		"web": `k=web`, "": `k=`, "a=b": `k=a=b`, `C:\žluť`: `k=C:\žluť`,
		"web,zone=a": `k="web,zone=a"`, "a b": `k="a b"`, "a;b": `k="a;b"`, `"a"`: `k="\"a\""`, "a\x1b": `k="a\x1b"`,
	} {
		if got := Tag("k", value); got != want {
			t.Errorf("Tag of %q is %s, want %s", value, got, want)
		}
	}
}
