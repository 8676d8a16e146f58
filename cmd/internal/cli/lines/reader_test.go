package lines

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const testLimit = 8

// readAll returns the lines of source. A line longer than testLimit is returned as "#".
func readAll(source io.Reader) (all []string, err error) {
	r := &reader{source: source, limit: testLimit}
	var kept []line // checks that later reads do not overwrite earlier bodies
	for err == nil {
		var lines []line
		lines, err = r.read()
		kept = append(kept, lines...)
		if err == nil && len(r.rest) > testLimit+1 {
			return nil, fmt.Errorf("%d bytes are held", len(r.rest))
		}
	}
	for _, l := range kept {
		if l.size > testLimit {
			all = append(all, "#")
		} else {
			all = append(all, string(l.body))
		}
	}
	return all, err
}

// sources returns readers that deliver input in different chunks.
func sources(input string) []io.Reader {
	return []io.Reader{
		strings.NewReader(input),
		iotest.OneByteReader(strings.NewReader(input)),
		iotest.DataErrReader(strings.NewReader(input)),
	}
}

func TestLineSplitting(t *testing.T) {
	for input, want := range map[string][]string{
		"":                            nil,
		"\ufeff":                      nil,
		"\n":                          {""},
		"a\nb":                        {"a", "b"},
		"a\r\n\r\nb\r\n":              {"a", "", "b"},
		"a\rb\r\r\n":                  {"a\rb\r"},
		"\ufeffa\n\ufeffb\n":          {"a", "\ufeffb"},
		"\xef\xbb":                    {"\xef\xbb"},
		"\xff\x00 \t\n":               {"\xff\x00 \t"},
		"\ufeff12345678\r\n123456789": {"12345678", "#"},
		"123456789012345\r\na\n":      {"#", "a"},
	} {
		for _, source := range sources(input) {
			if got, err := readAll(source); err != io.EOF || !slices.Equal(got, want) {
				t.Errorf("%q: %q, %v; want %q", input, got, err, want)
			}
		}
	}
}

func TestOversizedLineIsReportedBeforeItsEnd(t *testing.T) {
	r := &reader{source: io.MultiReader(strings.NewReader("a\n123456789"), strings.NewReader("and more"), strings.NewReader("\nb\n")), limit: testLimit}
	for i, want := range [][]int64{{1, testLimit + 1}, nil, {1}} {
		lines, err := r.read()
		var sizes []int64
		for _, l := range lines {
			sizes = append(sizes, l.size)
		}
		if err != nil || !slices.Equal(sizes, want) {
			t.Errorf("read %d: got lines of sizes %v (%v), want %v", i+1, sizes, err, want)
		}
	}
}

func TestUTF16IsRejected(t *testing.T) {
	for _, source := range append(sources("\xff\xfea\x00\n\x00"), sources("\xfe\xff\x00a\x00\n")...) {
		if got, err := readAll(source); err != errUTF16 || got != nil {
			t.Errorf("got %q, %v; want no lines and errUTF16", got, err)
		}
	}
}

func TestPartOfALineIsNotSentAfterAnError(t *testing.T) {
	broken := errors.New("broken")
	got, err := readAll(io.MultiReader(strings.NewReader("a\nb"), iotest.ErrReader(broken)))
	if err != broken || !slices.Equal(got, []string{"a"}) {
		t.Errorf("got %q, %v; want only the complete line and the read error", got, err)
	}
}

// FuzzReader compares the streaming reader with splitting the whole input.
func FuzzReader(f *testing.F) {
	fuzzing.Add(f, []byte("\ufeffa\r\n\n12345678\r\n1234567890123\r\n\x00\xff\r"))
	fuzzing.Add(f, []byte("\xef\xbb\n\r\r\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var want []string
		for l := range strings.Lines(strings.TrimPrefix(string(b), utf8BOM)) {
			if body, ends := strings.CutSuffix(l, "\n"); ends {
				l = strings.TrimSuffix(body, "\r")
			}
			if len(l) > testLimit {
				l = "#"
			}
			want = append(want, l)
		}
		for _, source := range sources(string(b)) {
			got, err := readAll(source)
			if err != errUTF16 && (err != io.EOF || !slices.Equal(got, want)) {
				t.Errorf("%q: %q, %v; want %q", b, got, err, want)
			}
		}
	})
}
