package packages_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// step is a command of the page, with the machine that its prompt names and the output below it.
type step struct{ host, command, output string }

var prompt = regexp.MustCompile(`^(host\d)\$ (.*)\n`)

// stepsOf returns the commands under a heading of docs/install.md, with those of its subsections.
func stepsOf(t *testing.T, heading string) []step {
	t.Helper()
	page, err := os.ReadFile(root + "/docs/install.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var steps []step
	inOutput := false
	for line := range strings.Lines(section) {
		m := prompt.FindStringSubmatch(line)
		switch {
		case m != nil:
			steps = append(steps, step{host: m[1], command: m[2]})
			inOutput = true
		case strings.HasPrefix(line, "```"):
			inOutput = false
		case inOutput:
			steps[len(steps)-1].output += line
		}
	}
	if len(steps) == 0 {
		t.Fatalf("docs/install.md has no commands under %q", heading)
	}
	return steps
}

var (
	varying = regexp.MustCompile(`\b\d{4}-\d\d-\d\d(T\S+)?|\b[\d.]+:7946|\b([\d.]+(µs|ms|s|m))+\b|\bgo1\.\S+`)
	spaces  = regexp.MustCompile(` +`)
)

// shownBy reports whether the page's output matches out. Dates, addresses, durations and Go's version
// may differ, and "..." stands for any text.
func (s step) shownBy(out string) bool {
	blur := func(text string) string {
		text = strings.ReplaceAll(text, "(release, modified)", "(release)") // the clone may have uncommitted changes
		return spaces.ReplaceAllString(varying.ReplaceAllString(text, "N"), " ")
	}
	pattern := regexp.QuoteMeta(blur(s.output))
	pattern = regexp.MustCompile(`(?m)^\\\.\\\.\\\.\n`).ReplaceAllLiteralString(pattern, `(?s:.*)`)
	pattern = strings.ReplaceAll(pattern, `\.\.\.`, `.*`)
	return regexp.MustCompile(`^` + pattern + `$`).MatchString(blur(out))
}

var scp = regexp.MustCompile(`^scp -r (\S+) (host\d):$`)

// follow types the steps. It repeats only the commands that the page marks.
func follow(t *testing.T, machines map[string]*machine, steps []step) {
	t.Helper()
	for _, s := range steps {
		m := machines[s.host]
		copied := scp.FindStringSubmatch(s.command)
		command, repeats := strings.CutSuffix(s.command, "# after a moment")
		switch {
		case copied != nil:
			m.copyTo(machines[copied[2]], copied[1])
		case repeats:
			m.until(command, s.output, s.shownBy)
		default:
			if out := m.must(s.command); !s.shownBy(out) {
				t.Errorf("%s$ %s\n%sthe page shows:\n%s", s.host, s.command, out, s.output)
			}
		}
	}
}
