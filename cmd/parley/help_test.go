//go:build integration && unix

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// helpSection returns the lines under a heading of a verb's help, without their indent.
func helpSection(t *testing.T, heading string, verb ...string) (lines []string) {
	_, rest, _ := strings.Cut(printedBy(t, append([]string{"help"}, verb...)...), "\n"+heading+":\n")
	for line := range strings.SplitSeq(rest, "\n") {
		if line != "" && line[0] != ' ' {
			break
		}
		lines = append(lines, strings.TrimSpace(line))
	}
	return lines
}

// TestHelpExamples runs the examples of each help page from top to bottom, in a new
// directory. Each must succeed. One that ends in "&" or "# until Ctrl-C" keeps
// running, and must print something when it is up. Examples can rely on:
//
//   - node1, the local agent, with an outbox;
//   - node2, which accepts files and answers requests;
//   - a secured seed at 10.0.0.5, and the identities alice and node3;
//   - the input files, ./scripts, outbox messages and gossip keys that they name.
//
// All addresses are replaced by free loopback ports. A short test run covers only the pages that a new user reads
// first.
func TestHelpExamples(t *testing.T) {
	t.Parallel()
	pages := [][]string{nil}
	for _, m := range regexp.MustCompile(`(?m)^\.SH PARLEY (.*)`).FindAllStringSubmatch(printedBy(t, "man"), -1) {
		pages = append(pages, strings.Fields(strings.ToLower(m[1])))
	}
	if len(pages) == 1 {
		t.Fatal("the manual names no verbs")
	}
	for _, verb := range pages {
		t.Run(cmp.Or(strings.Join(verb, "-"), "parley"), func(t *testing.T) {
			if !matches(`^(|agent|send|request|listen|members)$`, strings.Join(verb, " ")) {
				testwait.LongOnly(t)
			}
			h := newHost(t)
			script := strings.TrimSpace(strings.Join(helpSection(t, "EXAMPLES", verb...), "\n"))
			s := newStage(h, strings.Join(verb, " "), script)
			for line := range strings.SplitSeq(script, "\n") {
				command, ok := strings.CutPrefix(line, "$ ")
				if !ok {
					t.Fatalf("%q is not a command", line)
				}
				s.play(command)
			}
		})
	}
}

func TestSampleConfiguration(t *testing.T) {
	h := newHost(t)
	_, sample, _ := strings.Cut(strings.Join(helpSection(t, "CONFIGURATION", "config"), "\n"), ":\n\n")
	s := newStage(h, "agent", sample)
	s.script("parley.toml", s.onLoopback(sample))
	s.start("", "agent", "--config", "parley.toml")
	s.awaitStatus("seed", "node3", "alive")
	if out := s.must("ping", "--config", "parley.toml", "-a", "node3", "-i", "1ms", "seed"); strings.Count(out, "reply") != 5 {
		t.Errorf("ping printed %s, want 5 replies", out)
	}
}

// stage is a host that is prepared for the examples of one help page.
type stage struct {
	*host
	addresses map[string]string // maps each address in the examples to a loopback address
	agents    int               // number of agents that the examples have started
}

func matches(pattern, s string) bool { return regexp.MustCompile(pattern).MatchString(s) }

func newStage(h *host, verb, script string) *stage {
	s := &stage{host: h, addresses: map[string]string{"0.0.0.0:7946": "127.0.0.1:0"}}
	s.installProgram()
	s.env = append(s.env, "PARLEY_PRINT=", "PARLEY_PROFILE=")
	if matches(`^(|context|trace)$`, verb) {
		s.env = append(s.env, "PARLEY_PRINT=on") // a reader's agents run in terminals, where they print
	}
	if verb == "sp surveyor" {
		s.env = append(s.env, "PARLEY_SP_RECV_TIMEOUT=1m") // the host's PARLEY_TIMEOUT does not raise this default of 5 s
	}
	start, remote := s.agent, strings.Contains(script, "10.0.0.5")
	if remote || matches(`^(keys|ca (issue|show|adopt)$)`, verb) {
		s.must("ca", "issue", "--init", "node1", "node2", "node3", "seed", "alice")
		start = s.secured
	}
	switch {
	case verb == "ca adopt":
		start("node1")
	case matches(`^ca( (invite|list|revoke|policy|issuer|replace|sync|withdraw))?$`, verb):
		s.initCluster("host1", "host2")
	case verb == "outbox recover":
		s.leaveReplica("store1.data")
	case verb == "agent" && remote:
		s.addresses["10.0.0.5:7946"] = start("seed").addr
	case matches(`^(|agent|init|demo|keygen|version|completion|man|help|ca .*|context .*)$`, verb):
	default:
		var flags []string
		if strings.Contains(script, "outbox") {
			flags = []string{"--data-dir", "outbox"}
		}
		if strings.HasPrefix(verb, "map") {
			flags = []string{"--map", "flags"}
		}
		one := start("node1", flags...)
		if remote || matches(`node2|broadcast`, script) && !strings.HasPrefix(verb, "outbox") {
			s.addresses["10.0.0.5:7946"] = start("node2", "--join", one.addr, "--files", s.t.TempDir()).addr
		}
		if matches(`^(send|request|push|broadcast|addr)$`, verb) {
			s.listen("node2", "--exec", "cat")
		}
		if verb == "request" {
			s.must("tags", "set", "--agent", "node1", "role=web")
			s.listen("node1", "--exec", "cat")
		}
		if verb == "publish" {
			s.subscriber("node1", "config.new")
		}
		if verb == "outbox result" {
			s.listen("node1", "--group", "workers", "--exec", "cat")
		}
		if verb == "map get" {
			s.must("map", "set", "flags", "banner", "--text", "Closed")
		}
		if verb == "tags delete" {
			s.must("tags", "set", "zone=b")
		}
		if verb != "context" {
			s.env = append(s.env, "PARLEY_AGENT=node1")
		}
	}
	return s
}

// leaveReplica runs a replicated outbox briefly, and leaves the data of one server in dir.
func (s *stage) leaveReplica(dir string) {
	const list = "a,b,c"
	c := &outboxCluster{host: s.host, agents: make(map[string]*node)}
	c.startAgents(list, "a", "b", "c")
	c.awaitRedundancy(list)
	c.kill("a", "b", "c")
	if err := os.Rename(filepath.Join(s.dir, "a"), filepath.Join(s.dir, dir)); err != nil {
		s.t.Fatal(err)
	}
}

// installProgram puts the test binary on the host's PATH as parley.
func (h *host) installProgram() {
	if _, err := exec.LookPath("bash"); err != nil {
		h.t.Skip("bash is not installed")
	}
	bin := h.t.TempDir()
	self, err := os.Executable()
	if err = errors.Join(err, os.Symlink(self, filepath.Join(bin, "parley"))); err != nil {
		h.t.Fatal(err)
	}
	h.env = append(h.env, "PATH="+bin+":"+os.Getenv("PATH"))
}

// bash starts a shell command whose standard input stays open and empty.
func (h *host) bash(line string, env ...string) *process {
	in, keyboard, err := os.Pipe()
	if err != nil {
		h.t.Fatal(err)
	}
	defer in.Close()
	p := &process{t: h.t, name: line, cmd: exec.Command("bash", "-o", "pipefail", "-c", line)}
	p.cmd.Dir, p.cmd.Env, p.cmd.Stdin = h.dir, slices.Concat(h.env, env), in
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p.run()
	h.t.Cleanup(func() {
		if !p.Ended() {
			_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
		}
		keyboard.Close()
	})
	return p
}

// onLoopback replaces the addresses in text with loopback addresses. It fails the test if text has a host name or
// absolute path that could reach outside the test.
func (s *stage) onLoopback(text string) string {
	if matches(`://[\w.-]*[a-z]:\d|\.(org|com|net)\b|join[ =][a-z]|[ <>=](~|/[a-z])|:///`, strings.ReplaceAll(text, "/dev/null", "")) {
		s.t.Fatalf("a host name or an absolute path is in: %s", text)
	}
	if strings.Contains(text, "0.0.0.0") && !matches(`identity|insecure`, text) {
		s.t.Fatalf("an open node without an identity would be rejected: %s", text)
	}
	return regexp.MustCompile(`\d+(\.\d+){3}(:\d+)?`).ReplaceAllStringFunc(text, func(addr string) string {
		if !strings.Contains(addr, ":") {
			addr += ":7946"
		}
		if s.addresses[addr] == "" {
			s.addresses[addr] = freeport.Addr(s.t)
		}
		return s.addresses[addr]
	})
}

// prepare creates the files, messages and keys that command refers to, and returns the command with their real IDs.
func (s *stage) prepare(command string) string {
	for _, m := range regexp.MustCompile(`(?:--file |parley cp |tar c |< ?|\./)(\w[\w.-]*)`).FindAllStringSubmatch(command, -1) {
		s.script(m[1], "#!/bin/sh\ncat\n")
	}
	for _, name := range regexp.MustCompile(`\w+\.log\b`).FindAllString(command, -1) {
		if strings.HasPrefix(command, "parley cp ") {
			s.script(name, "a line\n")
		}
	}
	messageID, keyID := regexp.MustCompile(`node\d/\d+`), regexp.MustCompile(`\b[0-9a-f]{8}\b`)
	if strings.Contains(command, "--dead") {
		s.must("send", "--outbox", "--ttl", "1ms", "node8", "late")
		eventually(s.t, "the message expires", func() bool { return s.must("outbox", "ls", "--dead", "--json") != "" })
	}
	if strings.HasPrefix(command, "parley outbox result") {
		return regexp.MustCompile(`\S+/\d+`).ReplaceAllStringFunc(command, func(string) string {
			id := strings.TrimSpace(s.must("send", "--outbox", "--result", "@workers", "a job"))
			s.must("outbox", "result", id)
			return id
		})
	}
	command = messageID.ReplaceAllStringFunc(command, func(string) string {
		return messageID.FindString(s.must("send", "--outbox", "--json", "node9", "waiting"))
	})
	return keyID.ReplaceAllStringFunc(command, func(string) string { return keyID.FindString(s.do("keys", "add").err) })
}

// play runs one example.
func (s *stage) play(example string) {
	command, note, _ := strings.Cut(example, " # ")
	command, background := strings.CutSuffix(strings.TrimSpace(command), " &")
	for _, tool := range regexp.MustCompile(`\b(jq|nngcat|nanocat|uptime)\b`).FindAllString(command, -1) {
		if _, err := exec.LookPath(tool); err != nil {
			s.t.Skipf("%s is not installed", tool)
		}
	}
	command = s.prepare(s.onLoopback(command))
	switch {
	case matches(`^parley (agent|init)`, command):
		s.playAgent(command)
	case background || strings.Contains(note, "until Ctrl-C"):
		p := s.bash(command)
		p.Await(".")
		s.t.Cleanup(func() {
			if p.Ended() && p.wait() != 0 || matches(`(?m)^parley: `, p.Err()) {
				s.t.Errorf("%s: %s", example, p.Err())
			}
		})
	default:
		p := s.bash(command)
		if p.wait() != 0 || matches(`(?m)^parley: `, p.Err()) {
			s.t.Fatalf("%s: exit code %d: %s", example, p.wait(), p.Err())
		}
	}
}

// playAgent starts an agent and waits until it is ready. The first agent gets the address that replaces the default
// port.
func (s *stage) playAgent(command string) {
	bind, ready := "127.0.0.1:0", fmt.Sprint(s.agents, ".ready")
	if s.agents++; s.agents == 1 {
		bind = s.onLoopback("127.0.0.1")
	}
	if _, rest, ok := strings.Cut(command, "--ready-file "); ok {
		ready = strings.Fields(rest)[0]
	}
	s.bash(command, "PARLEY_BIND="+bind, "PARLEY_READY_FILE="+ready).AwaitReady(filepath.Join(s.dir, ready))
}
