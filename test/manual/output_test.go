//go:build integration

package manual

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/manual/internal/clipboard"
)

// varying lists the values that may differ between the output on a page and the real output. All other text must match.
var varying = []struct {
	pattern *regexp.Regexp
	name    string
}{
	{clipboard.Invitation, "<invitation>"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d)?(\.\d+)?(Z|[+-]\d\d:\d\d)?)?|\b\d\d:\d\d:\d\d(\.\d+)?`), "<time>"},
	{regexp.MustCompile(`(\d+\.\d+\.\d+\.\d+):\d+`), "$1:<port>"},
	{regexp.MustCompile(`\b([0-9a-f]{8}|[0-9a-f]{12,}(-\d+)?)\b`), "<id>"},
	{regexp.MustCompile(`\b[\d.]+ ?[kKMG]?i?B/s`), "<rate>"},
	{regexp.MustCompile(`\b(\d+(\.\d+)? ?(ns|µs|ms|s|m|h|d))+\b`), "<duration>"},
	{regexp.MustCompile(`(_ms": ?)[\d.]+`), "$1<duration>"},
	{regexp.MustCompile(`(pid\W+)\d+`), "$1<pid>"},
	{regexp.MustCompile(`/\S*/([^/\s]+\.(sock|token))`), "<directory>/$1"},
}

// normalize drops blank lines, collapses whitespace and replaces varying values with placeholders.
func normalize(lines []string) (normal []string) {
	for _, line := range lines {
		line = strings.Join(strings.Fields(line), " ")
		for _, v := range varying {
			line = v.pattern.ReplaceAllString(line, v.name)
		}
		if line != "" {
			normal = append(normal, line)
		}
	}
	return normal
}

// An extent specifies how much of a command's output a page shows. Its fields are the regular expression anchors that
// surround the shown lines.
type extent struct{ before, after string }

var (
	whole     = extent{`\A`, `\z`}
	beginning = extent{`\A`, ``}
	part      = extent{`(?m:^)`, ``}
)

// shows reports whether the lines shown on a page match output to the extent e.
//
// Within a shown line, "..." matches any text. On a line by itself, it matches any number of lines. Agent log lines are
// ignored unless the page shows at least one.
func shows(shown []string, output string, e extent) bool {
	printed := strings.Split(output, "\n")
	if !slices.ContainsFunc(shown, isLog) {
		printed = slices.DeleteFunc(printed, isLog)
	}
	var pattern, text strings.Builder
	for _, line := range normalize(shown) {
		if line == "..." {
			pattern.WriteString(`(?:.*\n)*`)
			continue
		}
		pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, `.*`) + `\n`)
	}
	for _, line := range normalize(printed) {
		text.WriteString(line + "\n")
	}
	return regexp.MustCompile(e.before + pattern.String() + e.after).MatchString(text.String())
}

func isLog(line string) bool { return strings.HasPrefix(line, "time=") }

func TestShows(t *testing.T) {
	for _, c := range []struct {
		shown, output string
		extent        extent
		want          bool
	}{
		{"handled by node2 in 1.2ms", "handled by node2 in 1m3s\n", whole, true},
		{"handled by node2 in 1.2ms", "handled by node3 in 1.2ms\n", whole, false},
		{"node1  127.0.0.1:7946  alive", "node1 127.0.0.1:40001 alive", whole, true},
		{"node1  127.0.0.1:7946  alive", "node1 127.0.0.2:7946 alive", whole, false},
		{"2 nodes", "3 nodes", whole, false},
		{"", "a warning", whole, false},
		{"one", "one\ntwo\n", whole, false},
		{"one", "one\ntwo\n", beginning, true},
		{"two", "one\ntwo\n", beginning, false},
		{"two", "one\ntwo\n", part, true},
		{"wo", "one\ntwo\n", part, false},
		{"one\n...\nfour", "one\ntwo\nthree\nfour", whole, true},
		{"o...r", "one\nfour", whole, false},
		{"f...r", "four", whole, true},
		{"ready", "time=1 level=INFO\nready", whole, true},
		{"time=1 level=WARN", "time=1 level=INFO", whole, false},
	} {
		if got := shows(strings.Split(c.shown, "\n"), c.output, c.extent); got != c.want {
			t.Errorf("shows(%q, %q, %v) = %v, want %v", c.shown, c.output, c.extent, got, c.want)
		}
	}
}
