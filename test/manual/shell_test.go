//go:build integration

package manual

import (
	"cmp"
	"crypto/rand"
	"flag"
	"fmt"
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

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/manual/internal/clipboard"
	"github.com/parley-mesh/parley/test/tools/harness"
)

var patience = flag.Duration("patience", testwait.Limit, "how long a step of a page may take to show its output; shorten it while editing a page")

// foreground matches commands that keep running in their terminal. A page must mark any other such command with the
// comment "keeps running".
var foreground = regexp.MustCompile(`^(parley (agent|init|listen|subscribe|events|sp (rep|pull|respondent|expose|bridge)|expose|connect .* --listen|bridge|pipe --agent)|nngcat --rep|curl -N) `)

// printsReadyLine matches the foreground commands that print a line when they are ready.
var printsReadyLine = regexp.MustCompile(`^parley (listen|subscribe|pipe|connect|(sp )?bridge) `)

// A shell runs the steps of a page on one machine, as a reader would.
type shell struct {
	*harness.Machine
	t *testing.T

	localize  func(string) string // adapts the addresses in a command or a file to the test's network
	seed      string              // the address of the first agent
	addr      string              // the address of the most recent agent
	terminals []*harness.Process  // foreground commands
	agents    *[]agent            // all agents of the page; shared by the shells of all machines
	clipboard clipboard.Clipboard // also shared by all shells
	kills     bool                // the page has run "kill -9", so a foreground command may exit with a signal
}

// An agent is a Parley agent that a page has started.
type agent struct {
	name    string
	shell   *shell
	process *harness.Process
}

func newShell(t *testing.T) *shell {
	s := &shell{Machine: harness.NewMachine(t), t: t, agents: new([]agent), clipboard: clipboard.Clipboard{}}
	s.localize = func(text string) string { return text }
	s.must(os.Mkdir(filepath.Join(s.Dir, ".bin"), 0o700))
	s.must(os.Symlink(harness.Build(t), filepath.Join(s.Dir, ".bin", "parley")))
	s.Env = append(s.Env, "PATH="+filepath.Join(s.Dir, ".bin")+":"+os.Getenv("PATH"))
	t.Cleanup(s.stopDaemons)
	return s
}

// stopDaemons kills the processes whose PID files a page has left behind, which happens if a step fails.
func (s *shell) stopDaemons() {
	files, _ := filepath.Glob(filepath.Join(s.Dir, "*.pid"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		if pid, _ := strconv.Atoi(strings.TrimSpace(string(text))); pid > 1 {
			if p, err := os.FindProcess(pid); err == nil {
				_ = p.Kill()
			}
		}
	}
}

// machines maps the host name in a page's prompts to the shell of that machine.
type machines map[string]*shell

// add returns the shell of a new machine that uses the default cluster name, as a reader's machine would. It keeps the
// harness's long timeout, in case the test host is busy.
func (m machines) add(t *testing.T, prompt string) *shell {
	s := newShell(t)
	s.Env = slices.DeleteFunc(s.Env, func(variable string) bool { return strings.HasPrefix(variable, "PARLEY_CLUSTER=") })
	s.localize = strings.NewReplacer("~/.local/state", filepath.Join(s.Dir, ".state")).Replace
	for _, other := range m {
		s.agents = other.agents
		s.clipboard = other.clipboard
	}
	m[prompt] = s
	return s
}

func (s *shell) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *shell) follow(next step) {
	s.t.Helper()
	switch {
	case next.file != "":
		s.save(next.file, s.localize(strings.Join(next.lines, "\n")+"\n"))
	case next.command == "":
		s.awaitTerminalOutput(next)
	case strings.HasPrefix(next.command, "export "):
		s.Env = append(s.Env, s.localize(strings.Fields(next.command)[1]))
	case keepsRunning(next):
		s.start(next)
	default:
		s.kills = s.kills || strings.HasPrefix(next.command, "kill -9 ")
		s.must(s.runToExit(next))
	}
}

func keepsRunning(next step) bool {
	if strings.Contains(next.comment, "keeps running") {
		return true
	}
	return foreground.MatchString(next.command+" ") && !strings.Contains(next.command, "--check") && next.exitCode() == 0
}

func (s *shell) save(name, content string) {
	s.t.Helper()
	path := filepath.Join(s.Dir, filepath.FromSlash(name))
	s.must(os.MkdirAll(filepath.Dir(path), 0o700))
	s.must(os.WriteFile(path, []byte(content), 0o700))
}

// await retries attempt until it succeeds or limit has passed. It makes at least one attempt.
func await(next step, limit time.Duration, attempt func() (output string, ok bool)) error {
	var output string
	done := harness.Paced(func() (ok bool) {
		output, ok = attempt()
		return ok
	})
	for end := time.Now().Add(limit); !done(); {
		if time.Now().After(end) {
			return fmt.Errorf("%s: %s\n--- the page shows:\n%s\n--- the actual output is:\n%s", next.where, next.command, strings.Join(next.lines, "\n"), output)
		}
	}
	return nil
}

// runToExit runs a command, and compares its exit code and output with the page. It retries the command only if the
// page marks it with repeatMark.
func (s *shell) runToExit(next step) error {
	var limit time.Duration
	if next.repeats() {
		limit = *patience
	}
	return await(next, limit, func() (string, bool) {
		p := s.Start("sh", "-c", "exec 2>&1; "+s.clipboard.Paste(s.localize(next.command)))
		p.EndOfInput()
		code := p.Wait()
		output := s.asOnThePage(p.Out())
		s.clipboard.Copy(strings.Join(next.lines, "\n"), output)
		if code != next.exitCode() {
			return fmt.Sprintf("%s\n--- exit code %d, want %d", output, code, next.exitCode()), false
		}
		return output, !next.compare || shows(next.lines, output, whole)
	})
}

// start starts a foreground command, and waits until it is ready and has printed the output that the page shows.
func (s *shell) start(next step) {
	s.t.Helper()
	command := s.clipboard.Paste(s.localize(next.command))
	ready := filepath.Join(s.Dir, "."+rand.Text())
	isInit := strings.HasPrefix(command, "parley init")
	isAgent := isInit || strings.HasPrefix(command, "parley agent")
	if isAgent {
		command += " --ready-file " + ready
	}
	var p *harness.Process
	switch {
	case isInit: // init omits its invitations if stdout is the same pipe as its log
		p = s.Start("sh", "-c", "exec "+command)
	case isAgent: // an agent prints messages only on a terminal
		p = s.StartOnTerminal("sh", "-c", "exec "+command)
	default:
		p = s.Start("sh", "-c", "exec 2>&1; exec "+command)
	}
	s.terminals = append(s.terminals, p)
	s.t.Cleanup(func() {
		if p.Ended() && p.Wait() != 0 && (p.Wait() != -1 || !s.kills) {
			s.t.Errorf("%s: %s failed: %s", next.where, command, p.Err()+p.Out())
		}
	})
	switch {
	case isAgent:
		s.addr = p.AwaitReady(ready)
		s.seed = cmp.Or(s.seed, s.addr)
		s.awaitDiscovery(next, p, ready)
	case printsReadyLine.MatchString(command + " "):
		p.Await(`.`)
	}
	s.must(await(next, *patience, func() (string, bool) {
		output := s.asOnThePage(p.Err() + p.Out())
		s.clipboard.Copy(strings.Join(next.lines, "\n"), output)
		return output, shows(next.lines, output, beginning)
	}))
}

// awaitDiscovery waits until every running agent lists the new agent as alive. The pages have no such step, because
// gossip spreads faster than a reader can switch terminals.
func (s *shell) awaitDiscovery(next step, p *harness.Process, readyFile string) {
	s.t.Helper()
	content, err := os.ReadFile(readyFile)
	s.must(err)
	name, _, _ := strings.Cut(strings.TrimPrefix(string(content), "name="), "\n")
	// An earlier agent with this name may still be running if the page has revoked it.
	*s.agents = slices.DeleteFunc(*s.agents, func(other agent) bool { return other.name == name })
	for _, other := range *s.agents {
		if other.process.Ended() {
			continue // the page has stopped it
		}
		s.must(other.shell.runToExit(step{
			where:   next.where,
			command: "parley members --agent " + other.name,
			comment: repeatMark,
			lines:   []string{"...", name + " ... alive ...", "..."},
			compare: true,
		}))
	}
	*s.agents = append(*s.agents, agent{name: name, shell: s, process: p})
}

// awaitTerminalOutput waits until one of the foreground commands has printed the lines of the step.
func (s *shell) awaitTerminalOutput(next step) {
	s.t.Helper()
	s.must(await(next, *patience, func() (string, bool) {
		var outputs []string
		for _, p := range s.terminals {
			outputs = append(outputs, s.asOnThePage(p.Err()+p.Out()))
		}
		found := slices.ContainsFunc(outputs, func(output string) bool { return shows(next.lines, output, part) })
		return strings.Join(outputs, "\n--- in the next terminal:\n"), found
	}))
}

// loopbackSeeds matches a notice that appears only because the test runs all machines on loopback.
var loopbackSeeds = regexp.MustCompile(`(?m)^the seeds are loopback addresses .*\n`)

// asOnThePage replaces the test's directory and cluster name in output with those that the manual shows.
func (s *shell) asOnThePage(output string) string {
	output = loopbackSeeds.ReplaceAllString(output, "")
	return strings.NewReplacer(s.Dir+"/.state", "/home/me/.local/state", s.Dir, "/home/me", "\r\n", "\n", filepath.Base(s.Dir), "parley").Replace(output)
}

// optionalTools matches the programs that pages use and that a machine with only Go may lack.
var optionalTools = regexp.MustCompile(`\b(curl|nngcat|nanocat|jq|python3|uptime|promtool|haproxy)\b`)

// missingTool returns a program that the step needs and this machine lacks, or "".
func missingTool(next step) string {
	text := next.command
	if next.file != "" {
		text = strings.Join(next.lines, "\n")
	}
	for _, tool := range optionalTools.FindAllString(text, -1) {
		if _, err := exec.LookPath(tool); err != nil {
			return tool
		}
	}
	return ""
}

func TestOnlyMarkedCommandsAreRepeated(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the commands are for a POSIX shell")
	}
	t.Parallel()
	// Each command matches the shown output and exit code only from its second run onwards.
	for command, wantPass := range map[string]bool{
		"cat ran; echo yes >ran":                                                false,
		"cat ran; echo yes >ran   # after a moment":                             true,
		"echo yes; test -e ran && exit 3; touch ran   # exit 3":                 false,
		"echo yes; test -e ran && exit 3; touch ran   # exit 3, after a moment": true,
	} {
		steps := stepsOf("page", "```console\n$ "+command+"\nyes\n```")
		if err := newShell(t).runToExit(steps[0]); (err == nil) != wantPass {
			t.Errorf("%s: got error %v, want success = %v", command, err, wantPass)
		}
	}
}
