package cli

import (
	"flag"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/stamp"
)

func TestHelpFitsTheTerminal(t *testing.T) {
	for _, c := range allCommands(t) {
		for _, width := range []int{60, 80} {
			t.Setenv("COLUMNS", strconv.Itoa(width))
			help, _, _ := runMain(t, strings.Fields("help "+c.Path())...)
			for line := range strings.SplitSeq(help, "\n") {
				verbatim := strings.HasPrefix(line, " ") && strings.Contains(c.Description, line)
				fixed := strings.HasPrefix(line, "   $ ") || strings.HasPrefix(line, "   parley "+c.Path()) || width < 80 && verbatim
				if utf8.RuneCountInString(line) > width && len(strings.Fields(line)) > 1 && !fixed {
					t.Errorf("%s has a line of more than %d columns: %s", c.Path(), width, line)
				}
			}
		}
	}
}

// A flag has a variable without its command's name exactly if the help names it as global.
func TestHelpNamesTheGlobalFlags(t *testing.T) {
	notGlobal := []string{"listen timeout", "subscribe timeout", "reload timeout"} // they limit a handler or a reload, not a call
	for _, c := range allCommands(t) {
		if c.TopLevel {
			continue
		}
		help, _, _ := runMain(t, strings.Fields("help "+c.Path())...)
		_, variables, _ := strings.Cut(help, "\nENVIRONMENT:\n")
		top := strings.Fields(c.Path())[0]
		for variable := range strings.FieldsSeq(strings.ReplaceAll(variables, ",", "")) {
			key := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(variable, "PARLEY_")), "_", "-")
			name, own := strings.CutPrefix(key, top+"-")
			global := slices.Contains(globalFlags, name) && !slices.Contains(notGlobal, top+" "+name)
			if own == global {
				t.Errorf("%s has the variable %s", c.Path(), variable)
			}
		}
	}
}

func TestHelpLeadsWithTheCommonCommands(t *testing.T) {
	t.Setenv("COLUMNS", "80")
	help, _, _ := runMain(t, "help")
	if n := strings.Count(help, "\n"); n > 35 {
		t.Errorf("the help has %d lines, want at most 35", n)
	}
	common, others, _ := strings.Cut(help, "OTHER COMMANDS:")
	all, _, _ := runMain(t, "help", "all")
	for _, c := range newProgram().Commands {
		isCommon := slices.Contains(commonCommands, c.Name)
		if isCommon != strings.Contains(common, "\n   "+c.Name+" ") || !isCommon && !strings.Contains(others, " "+c.Name) {
			t.Errorf("%s is in the wrong section:\n%s", c.Name, help)
		}
		if !strings.Contains(all, "\n   "+c.Name+" ") {
			t.Errorf("help all lacks %s", c.Name)
		}
	}
}

func TestHelpTopics(t *testing.T) {
	manual, _, _ := runMain(t, "man")
	for topic, titles := range map[string][]string{"exit-codes": {"EXIT CODES", "ERROR CODES"}, "config": {"CONFIGURATION", "ENVIRONMENT"}} {
		help, _, code := runMain(t, "help", topic)
		for _, title := range titles {
			if code != 0 || !strings.Contains(help, "\n"+title+":\n") || !strings.Contains(manual, "\n.SH "+title+"\n") {
				t.Errorf("help %s or the manual lacks %s", topic, title)
			}
		}
		if _, said, code := runMain(t, topic); code != 1 || !strings.Contains(said, `"parley help `+topic+`"`) {
			t.Errorf("parley %s: got exit code %d and %s, want 1 and a pointer to the help", topic, code, said)
		}
	}
}

func TestHelpHasNoPrivateWords(t *testing.T) {
	manual, _, _ := runMain(t, "man")
	if found := regexp.MustCompile(`(?i).*\b(verbs?|mailbox|epoch|earlier releases?)\b.*`).FindAllString(manual, -1); found != nil {
		t.Errorf("the manual uses internal terms: %q", found)
	}
}

func TestHelpExplainsEveryExitCode(t *testing.T) {
	for _, code := range api.Codes() {
		if api.ExitCode(code) >= len(exitCodes) {
			t.Errorf("the help lacks the exit code of %s", code)
		}
	}
}

func TestManual(t *testing.T) {
	page, _, _ := runMain(t, "man")
	for _, c := range allCommands(t) {
		if !strings.Contains(page, ".SH "+strings.ToUpper("parley "+c.Path())+"\n") {
			t.Errorf("the manual lacks %s", c.Path())
		}
	}
	if _, err := exec.LookPath("groff"); err != nil {
		t.Skip("groff is not installed")
	}
	check := exec.Command("groff", "-man", "-Tutf8", "-ww", "-z")
	check.Stdin = strings.NewReader(strings.Replace(page, `1 ""`, `1 "2000-01-01"`, 1)) // a test binary has no date
	if out, err := check.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("groff: %v\n%s", err, out)
	}
}

func TestVersionNamesItsSource(t *testing.T) {
	const commit, at = "0123456789abcdef", "2026-01-02T03:04:05Z"
	for want, b := range map[string]stamp.Build{
		"v0.2.0 (release)": {Version: "v0.2.0", Source: stamp.FromRelease},
		"(untagged commit 0123456789ab of 2026-01-02)":              {Source: stamp.FromCommit, Commit: commit, Time: at},
		"(checkout at commit 0123456789ab of 2026-01-02, modified)": {Source: stamp.FromCheckout, Commit: commit, Time: at, Modified: true},
		"(built from source, commit unknown)":                       {Source: stamp.FromUnknown},
	} {
		if got := (build{Build: b}).String(); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAgentHelpLeadsWithTheCommonFlags(t *testing.T) {
	t.Setenv("COLUMNS", "80")
	help, _, _ := runMain(t, "help", "agent")
	firstScreen := strings.Join(strings.Split(help, "\n")[:35], "\n")
	for _, name := range []string{"name", "join", "bind", "data-dir", "identity", "tag", "config"} {
		entry := regexp.MustCompile(`(?m)^   --` + name + `(, -\w)? [A-Z]`)
		if !entry.MatchString(firstScreen) || len(entry.FindAllString(help, -1)) != 1 {
			t.Errorf("--%s is not listed exactly once, on the first screen:\n%s", name, help)
		}
	}
}

func TestMistakenCommandLinesGetASuggestion(t *testing.T) {
	for line, want := range map[string]string{
		"--join 127.0.0.1:7946":          `put these flags after "parley agent"`,
		"--name n --join 127.0.0.1:7946": `put these flags after "parley agent"`,
		"--topic orders":                 `missing command; "parley help" lists the commands`,
		"unicast node2 hello":            `"parley send"`,
		"send node2 hello world":         `unexpected argument "world"; usage: parley send NODE [BODY]`,
	} {
		if _, said, code := runMain(t, strings.Fields(line)...); code != 1 || !strings.Contains(said, want) {
			t.Errorf("parley %s: got exit code %d and %s, want 1 and %s", line, code, said, want)
		}
	}
}

var update = flag.Bool("update", false, "rewrite docs/reference/commands.md")

const (
	referencePath = "../../../docs/reference/commands.md"
	updateCommand = "go test ./cmd/internal/cli -run TestReference -update"
)

func TestReference(t *testing.T) {
	want := newProgram().Reference(updateCommand)
	want = strings.ReplaceAll(want, socket.Dir(), "the runtime directory")
	if *update {
		if err := os.WriteFile(referencePath, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(referencePath)
	if err != nil {
		t.Fatal(err)
	}
	if strings.ReplaceAll(string(got), "\r\n", "\n") != want {
		t.Errorf("docs/reference/commands.md does not match the flags; run: %s", updateCommand)
	}
}

func TestReferenceDescribesSharedFlagsOnce(t *testing.T) {
	reference := newProgram().Reference(updateCommand)
	for _, row := range []string{"| `--json, -j` |", "| `--header, -H NAME=VALUE` |", "| `--data-dir DIRECTORY` |", "| `--cacert FILE` |"} {
		if n := strings.Count(reference, row); n != 1 {
			t.Errorf("the row %s occurs %d times, want once", row, n)
		}
	}
	for _, c := range allCommands(t) {
		_, section, _ := strings.Cut(reference, "# parley "+c.Path()+"\n")
		section, _, _ = strings.Cut(section, "\n##")
		help, _, _ := runMain(t, strings.Fields("help "+c.Path())...)
		_, flags, _ := strings.Cut(help, "\nEXAMPLES:\n")
		for _, m := range regexp.MustCompile(`(?m)^   (--[\w-]+)`).FindAllStringSubmatch(flags, -1) {
			if !regexp.MustCompile("`" + m[1] + "[`, ]").MatchString(section) {
				t.Errorf("the section of %s neither describes nor links %s", c.Path(), m[1])
			}
		}
	}
}
