package manual

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/freeport"
	"github.com/parley-mesh/parley/internal/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// tours are the pages of the manual, in groups that share a directory and a cluster.
// A tour with nodes begins with the README's two agents and its listener.
var tours = []struct {
	pages []string
	nodes bool
}{
	{[]string{"README.md", "docs/files.md", "docs/http.md"}, false},
	{[]string{"docs/topics.md", "docs/groups.md", "docs/handlers.md", "docs/sp.md"}, true},
	{[]string{"docs/lines.md"}, true},
	{[]string{"docs/troubleshooting.md", "docs/outbox.md", "docs/operating.md", "docs/monitoring.md"}, true},
	{[]string{"docs/security.md"}, false},
	{[]string{"docs/anywhere.md"}, false},
}

// runElsewhere matches the commands that test/manual/embed (go install), test/manual/compose and .ci/run execute.
var runElsewhere = regexp.MustCompile(`^(go (install|test|run -C bench(/lab)?)|docker compose|bash \.ci/run|make\b|go run \./cmd/parley demo$)`)

// foreground matches the commands that keep their terminal.
var foreground = regexp.MustCompile(`^(parley (agent|listen|subscribe|events|sp (rep|pull|respondent)|expose|bridge|pipe --agent)|nngcat --rep|curl -N)\b`)

// wantedExit finds the exit code that the comment of a command announces.
var wantedExit = regexp.MustCompile(`# exit (\d+)`)

// TestManual runs the commands of the manual in order, with their addresses moved to free loopback ports.
func TestManual(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the commands are for a POSIX shell")
	}
	t.Parallel()
	for _, tour := range tours {
		t.Run(filepath.Base(tour.pages[0]), func(t *testing.T) {
			t.Parallel()
			s := newShell(t)
			if tour.nodes {
				readme := shellCommands(t, "README.md")
				first := slices.Index(readme, "parley agent --name node1")
				s.run(readme[first:slices.Index(readme, "parley members")])
			}
			for _, page := range tour.pages {
				s.run(shellCommands(t, page))
			}
		})
	}
}

func TestEveryPageIsRun(t *testing.T) {
	pages, _ := filepath.Glob(root + "/*.md")
	more, _ := filepath.Glob(root + "/docs/*.md")
	toured := make(map[string]bool)
	for _, tour := range tours {
		for _, page := range tour.pages {
			toured[page] = true
		}
	}
	for _, page := range append(pages, more...) {
		page = strings.TrimPrefix(filepath.ToSlash(page), root+"/")
		for _, command := range shellCommands(t, page) {
			if !toured[page] && !runElsewhere.MatchString(command) {
				t.Errorf("%s: no test runs %q", page, command)
			}
		}
	}
}

// shell is a reader who types the manual's commands.
type shell struct {
	*harness.Machine
	t     *testing.T
	ports map[string]string // by the address in the manual
	seed  string
}

func newShell(t *testing.T) *shell {
	s := &shell{Machine: harness.NewMachine(t), t: t, ports: make(map[string]string)}
	for _, err := range []error{
		os.Mkdir(filepath.Join(s.Dir, "bin"), 0o700),
		os.Symlink(harness.Build(t), filepath.Join(s.Dir, "bin", "parley")),
		os.CopyFS(filepath.Join(s.Dir, "docs"), os.DirFS(root+"/docs")),
		os.WriteFile(filepath.Join(s.Dir, "README.md"), []byte(readPage(t, "README.md")), 0o644),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	s.Env = append(s.Env, "PATH="+filepath.Join(s.Dir, "bin")+":"+os.Getenv("PATH"), "PARLEY_BIND=127.0.0.1:0")
	return s
}

func (s *shell) run(commands []string) {
	s.t.Helper()
	if len(commands) == 0 {
		s.t.Fatal("a page has no commands")
	}
	for _, command := range commands {
		switch tool := missingTool(command); {
		case runElsewhere.MatchString(command):
		case tool != "":
			s.t.Logf("not run, since %s is not installed: %s", tool, command)
		case strings.HasPrefix(command, "export "):
			s.Env = append(s.Env, strings.Fields(command)[1])
		case foreground.MatchString(command):
			s.start(s.localize(command))
		default:
			s.finish(command)
		}
	}
}

func missingTool(command string) string {
	for word, tool := range map[string]string{"curl ": "curl", "nngcat ": "nngcat", " answers": "nngcat", " load": "uptime"} {
		if _, err := exec.LookPath(tool); err != nil && strings.Contains(stripComment(command), word) {
			return tool
		}
	}
	return ""
}

func stripComment(command string) string {
	command, _, _ = strings.Cut(command, " # ")
	return command
}

var loopbackPort = regexp.MustCompile(`127\.0\.0\.1:\d+`)

// localize replaces the manual's addresses.
func (s *shell) localize(command string) string {
	command = loopbackPort.ReplaceAllStringFunc(stripComment(command), func(addr string) string {
		if s.ports[addr] == "" {
			s.ports[addr] = freeport.Addr(s.t)
		}
		return s.ports[addr]
	})
	return strings.NewReplacer(
		"--join 127.0.0.1", "--join "+s.seed, "--join host1", "--join "+s.seed, "0.0.0.0:7946", "127.0.0.1:0",
		"curl ", "curl --silent --show-error --fail ",
	).Replace(command)
}

// finish runs a command until it has the announced exit code. A reader types more slowly
// than gossip and signals travel, so it may take several attempts here.
func (s *shell) finish(command string) {
	s.t.Helper()
	want := 0
	if found := wantedExit.FindStringSubmatch(command); found != nil {
		want, _ = strconv.Atoi(found[1])
	}
	var p *harness.Process
	attempt := harness.Paced(func() bool {
		p = s.Start("sh", "-c", s.localize(command))
		p.EndOfInput()
		return p.Wait() == want
	})
	for end := time.Now().Add(testwait.Limit); !attempt() && time.Now().Before(end); {
	}
	p.End(want)
}

// start runs a command that keeps its terminal, and waits until it is ready.
func (s *shell) start(command string) {
	s.t.Helper()
	ready := filepath.Join(s.Dir, rand.Text())
	agent := strings.HasPrefix(command, "parley agent")
	if agent {
		command += " --ready-file " + ready
	}
	p := s.Start("sh", "-c", "exec "+command)
	s.t.Cleanup(func() {
		if p.Ended() && p.Wait() != 0 {
			s.t.Errorf("%s failed: %s", command, p.Err())
		}
	})
	switch {
	case agent:
		if addr := p.AwaitReady(ready); s.seed == "" {
			s.seed = addr
		}
	case strings.HasPrefix(command, "parley listen"), strings.HasPrefix(command, "parley pipe"), strings.HasPrefix(command, "parley bridge"):
		p.Await(`.`)
	}
}

// shellCommands returns the lines of a page's sh blocks.
func shellCommands(t *testing.T, page string) (commands []string) {
	t.Helper()
	inside := false
	for line := range strings.Lines(strings.ReplaceAll(readPage(t, page), "\\\n", "")) {
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "```"):
			inside = line == "```sh"
		case inside && line != "" && !strings.HasPrefix(line, "#"):
			commands = append(commands, line)
		}
	}
	return commands
}
