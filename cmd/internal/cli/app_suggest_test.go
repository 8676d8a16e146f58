package cli

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// parseError returns the error for a command line that must be invalid.
func parseError(t *testing.T, p *command.Program, args ...string) string {
	t.Helper()
	_, _, err := p.Parse(testConsole(nil), append([]string{"parley"}, args...))
	if err == nil {
		t.Fatalf("%q was accepted", args)
	}
	return err.Error()
}

// TestNoDangerousSuggestions misspells every command, flag and key. Its list of dangerous names is independent of the
// declarations, so that it notices when one is dropped.
func TestNoDangerousSuggestions(t *testing.T) {
	const (
		flags    = `forget|force|yes|insecure|dismiss|files|plain|idempotent`
		commands = `leave|rm|delete|remove|revoke|withdraw|replace|recover|adopt|rotate`
	)
	dangerous := regexp.MustCompile(`did you mean (--|\w+\.)?(` + flags + `|` + commands + `)\?|(` + commands + `)" accepts it`)
	p := newProgram()
	check := func(args ...string) {
		t.Helper()
		if said := parseError(t, p, args...); dangerous.MatchString(said) {
			t.Errorf("%q: got a dangerous suggestion: %s", args, said)
		}
	}
	if err := p.Check(); err != nil {
		t.Fatal(err)
	}
	for _, top := range p.Commands {
		family := append([]*command.Command{top}, top.Subcommands...)
		for _, c := range family {
			path := strings.Fields(c.Path())
			check(strings.Fields(c.Path() + "q")...)
			call, _, err := p.Parse(testConsole(nil), append([]string{"parley"}, path...))
			if err != nil {
				t.Fatal(err)
			}
			for name := range call.Settings() {
				check(append(slices.Clone(path), "--"+name+"q")...)
				for _, sibling := range family {
					if !sibling.HasFlag(name) {
						check(strings.Fields(sibling.Path() + " --" + name)...)
					}
				}
				if c.Name == "agent" {
					check("members", "--config", write(t, name+"q = true"))
				} else if regexp.MustCompile(flags).MatchString(name) {
					check("members", "--config", write(t, "["+top.Name+"]\n"+name+"q = true"))
				}
			}
		}
	}
}

func TestJSONIsSuggestedForFormatFlags(t *testing.T) {
	p := newProgram()
	for _, c := range allCommands(t) {
		for _, typed := range []string{"--format json", "--format=json", "-format json", "-o json", "-o=json", "--output json", "--output JSON"} {
			if name := strings.FieldsFunc(typed, func(r rune) bool { return strings.ContainsRune("-= ", r) })[0]; c.HasFlag(name) {
				continue
			}
			said := parseError(t, p, strings.Fields(c.Path()+" "+typed)...)
			if strings.Contains(said, "did you mean --json?") != c.HasFlag("json") {
				t.Errorf("%s %s: %s", c.Path(), typed, said)
			}
		}
	}
}

func TestSuggestions(t *testing.T) {
	p := newProgram()
	for line, want := range map[string]string{
		"--output json members": "did you mean --json?",
		"members --format yaml": `"--format"; see "parley help members"`,
		"send --topc json":      "did you mean --topic?",
		"agent --conf x":        "did you mean --config?",
		"agent --secure":        `"--secure"; see`,
		"request --al":          `"--al"; see`,
		"ca invite --issue":     `"--issue"; see`,
		"context rm --force":    `"--force"; see`,
		"leaves":                `"leaves"; "parley help" lists them`,
		"events --command x":    "did you mean --exec?",
	} {
		if said := parseError(t, p, strings.Fields(line)...); !strings.Contains(said, want) {
			t.Errorf("%s: %s, want %s", line, said, want)
		}
	}
	const noGuess = `"; keys have the names of flags`
	for config, want := range map[string]string{
		"[[handler]]\ncommand = 'x'":       "did you mean handler.exec?",
		"[[event_handler]]\ncommand = 'x'": `"event_handler.command"; did you mean event-handler.exec?`,
		"[[event-handler]]\nscript = 'x'":  "did you mean event-handler.exec?",
		"[[event-handler]]\ntopic = 'x'":   noGuess,
		"[sned]\ntopic = 'x'":              "did you mean send.topic?",
		"ping-count = 1":                   "did you mean ping.count?",
		"[members]\nformat = 'json'":       noGuess,
		"secure = true":                    noGuess,
		"forget = true":                    noGuess,
		"[[port]]\ninsecure = true":        noGuess,
	} {
		if said := parseError(t, p, "members", "--config", write(t, config)); !strings.Contains(said, want) {
			t.Errorf("%q: %s, want %s", config, said, want)
		}
	}
}
