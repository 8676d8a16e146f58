//go:build unix

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// waitLimit bounds how long a test waits for something that should happen immediately, allowing for a busy machine.
const waitLimit = testwait.Limit

// playMain makes the test binary behave as parley.
const playMain = "PARLEY_CHILD_PLAY_MAIN"

// The tests run this binary as parley, so child processes use the race detector whenever the tests do.
func TestMain(m *testing.M) {
	if node := os.Getenv(playWorker); node != "" {
		os.Exit(recordingWorker(node))
	}
	if os.Getenv(playMain) != "" {
		main()
	}
	harness.Role("runner", runVerbs)
	testwait.Overlap(16)
	os.Exit(testwait.Main(m))
}

// host simulates a separate machine, with its own directory of control sockets.
type host struct {
	t   *testing.T
	dir string // short enough for socket paths
	env []string

	runners *runners // if nil, each command runs in a new process
}

func newHost(t *testing.T) *host {
	t.Helper()
	t.Parallel()
	m := harness.NewMachine(t)
	h := &host{t: t, dir: m.Dir, env: append(m.Env, playMain+"=1", "PARLEY_PRINT=on")}
	if !testwait.Long() {
		h.runners = &runners{t: t, idle: make(chan *runner, 8)}
	}
	return h
}

// process is a harness.Process with the assertions of these tests.
type process struct {
	*harness.Process
	t           *testing.T
	name        string
	cmd         *exec.Cmd
	out, errOut harness.Buffer
	screen      *os.File // the master side of the process's terminal, or nil
	done        <-chan struct{}
	code        int // set by wait
}

// start starts parley and does not wait for it.
func (h *host) start(stdin string, args ...string) *process {
	h.t.Helper()
	return h.launch(stdin, nil, args...)
}

// startWithOutput is like start, but writes standard output to out.
func (h *host) startWithOutput(out *os.File, args ...string) *process {
	h.t.Helper()
	return h.launch("", out, args...)
}

func (h *host) launch(stdin string, out *os.File, args ...string) *process {
	h.t.Helper()
	p := &process{t: h.t, name: strings.Join(args, " ")}
	p.cmd = exec.Command(os.Args[0], args...)
	p.cmd.Env = h.env
	p.cmd.Dir = h.dir
	p.cmd.Stdin = strings.NewReader(stdin)
	if out != nil {
		p.cmd.Stdout = out
	}
	p.run()
	return p
}

// run starts the process, which is killed at the end of the test if it is still running.
func (p *process) run() {
	p.t.Helper()
	if p.cmd.Stdout == nil {
		p.cmd.Stdout = &p.out
	}
	p.cmd.Stderr = &p.errOut
	if p.cmd.Stdin == nil {
		p.cmd.Stdin = strings.NewReader("")
	}
	p.Process = harness.LaunchWithScreen(p.t, p.cmd, p.screen)
	p.done = p.Done()
}

// wantExit waits for the process to exit, and checks its exit code.
func (p *process) wantExit(code int) {
	p.t.Helper()
	if got := p.wait(); got != code {
		p.t.Errorf("%s: got exit code %d, want %d; standard error: %s", p.name, got, code, p.errOut.String())
	}
}

func (p *process) signal(s syscall.Signal) { p.t.Helper(); p.Signal(s) }
func (p *process) kill()                   { p.Kill() }
func (p *process) wait() int               { p.t.Helper(); p.code = p.Wait(); return p.code }

// suspend sends SIGSTOP and waits until all threads have stopped. They keep running until one of them handles the
// signal.
func (p *process) suspend() {
	p.t.Helper()
	p.Signal(syscall.SIGSTOP)
	p.Until("it is suspended", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.cmd.Process.Pid)) // empty except on Linux
		return !slices.ContainsFunc(threads, func(file string) bool {
			stat, err := os.ReadFile(file)
			return err == nil && !strings.Contains(string(stat), ") T ")
		})
	})
}

// signalUntilExit repeats a signal until the process exits, because signals in quick succession count as one.
func (p *process) signalUntilExit(s syscall.Signal) {
	p.t.Helper()
	p.Until("it exits", func() bool {
		_ = p.cmd.Process.Signal(s)
		return p.Ended()
	})
}

// awaitStderr waits until the process has written text to standard error.
func (p *process) awaitStderr(text string) {
	p.t.Helper()
	p.Until(text, func() bool { return strings.Contains(p.Err(), text) })
}

// awaitStdout waits until the process has written text to standard output.
func (p *process) awaitStdout(text string) {
	p.t.Helper()
	p.Until(text, func() bool { return strings.Contains(p.out.String(), text) })
}

// eventually waits for a condition. It polls slowly, because the condition may run a command.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	testwait.For(t, what, harness.Paced(ok))
}

// result is the output and exit code of a command.
type result struct {
	out, err string
	code     int
}

// do runs a command to completion.
func (h *host) do(args ...string) result { h.t.Helper(); return h.feed("", args...) }

// feed is like do, with the given standard input.
func (h *host) feed(stdin string, args ...string) result {
	h.t.Helper()
	if h.runners != nil && !slices.Contains(args, "agent") { // an agent changes the signal handlers of its process
		r, err := h.runners.run(verbCall{Args: args, Env: h.env, Dir: h.dir, Stdin: []byte(stdin)})
		if err != nil {
			h.t.Fatalf("parley %s: %v", strings.Join(args, " "), err)
		}
		return result{r.Out, r.Err, r.Code}
	}
	p := h.start(stdin, args...)
	code := p.wait()
	return result{p.out.String(), p.errOut.String(), code}
}

// must runs a command that must succeed, and returns its standard output.
func (h *host) must(args ...string) string {
	h.t.Helper()
	r := h.do(args...)
	if r.code != 0 {
		h.t.Fatalf("parley %s: exit code %d\n%s", strings.Join(args, " "), r.code, r.err)
	}
	return r.out
}

// fails runs a command that must exit with code and print a one-line error that contains words.
func (h *host) fails(code int, words []string, args ...string) {
	h.t.Helper()
	r := h.do(args...)
	h.check(r, code, words, args...)
}

// timesOut is failsAtTimeout with the usual exit code of a timeout.
func (h *host) timesOut(words []string, args ...string) {
	h.t.Helper()
	h.failsAtTimeout(5, words, args...)
}

// failsAtTimeout is like fails, for a command whose short --timeout expires at the agent. The command waits only
// one more second for the reply, so it is repeated while the agent is too slow for that.
func (h *host) failsAtTimeout(code int, words []string, args ...string) {
	h.t.Helper()
	var r result
	eventually(h.t, "the agent reports the timeout", func() bool {
		r = h.do(args...)
		return r.code != 2 || !strings.Contains(r.err, "does not respond")
	})
	h.check(r, code, words, args...)
}

func (h *host) check(r result, code int, words []string, args ...string) {
	h.t.Helper()
	what := "parley " + strings.Join(args, " ")
	if r.code != code {
		h.t.Errorf("%s: got exit code %d, want %d; standard error: %s", what, r.code, code, r.err)
	}
	if r.out != "" {
		h.t.Errorf("%s: got standard output %q, want none", what, r.out)
	}
	_, last, _ := strings.Cut(r.err, "parley: ")
	if strings.Count(last, "\n") != 1 {
		h.t.Errorf("%s: got %q, want a one-line error", what, r.err)
	}
	for _, w := range words {
		if !strings.Contains(last, w) {
			h.t.Errorf("%s: %q is not in %q", what, w, last)
		}
	}
}

// node is an agent process.
type node struct {
	*process
	name, addr, ready string
}

// agent starts an agent on a free port and waits until it is ready.
func (h *host) agent(name string, args ...string) *node {
	h.t.Helper()
	_ = os.Remove(filepath.Join(h.dir, name+".ready")) // a killed agent may have left a stale ready file
	n := h.agentNotReady(name, args...)
	n.awaitReady()
	if i := slices.Index(args, "--join"); i >= 0 {
		h.seedLists(args[i+1], n)
	}
	return n
}

// seedLists waits until the agent at the address seed lists n, if that agent runs on this host. A seed answers a join
// before it adds the new member, so n may be ready first.
func (h *host) seedLists(seed string, n *node) {
	h.t.Helper()
	files, _ := filepath.Glob(filepath.Join(h.dir, "*.ready"))
	for _, file := range files {
		if text, _ := os.ReadFile(file); !slices.Contains(strings.Fields(string(text)), "addr="+seed) {
			continue
		}
		c := admin.New(filepath.Join(h.dir, "parley", strings.TrimSuffix(filepath.Base(file), ".ready")+".sock"))
		n.Until("its seed lists it", func() bool {
			ctx, cancel := context.WithTimeout(h.t.Context(), waitLimit)
			defer cancel()
			members, err := c.Members(ctx)
			// An error means that a killed agent left the file, or that the socket is elsewhere.
			return err != nil || slices.ContainsFunc(members, func(m api.Member) bool { return m.Addr == n.addr && m.Status == "alive" })
		})
		c.Close()
	}
}

func (h *host) agentNotReady(name string, args ...string) *node {
	h.t.Helper()
	n := &node{name: name, ready: filepath.Join(h.dir, name+".ready")}
	all := append([]string{"agent", "--name", name, "--ready-file", n.ready}, args...)
	if !strings.Contains(strings.Join(args, " "), "--bind") {
		all = append(all, "--bind", "127.0.0.1:0")
	}
	n.process = h.start("", all...)
	return n
}

func (n *node) awaitReady() {
	n.t.Helper()
	n.addr = n.AwaitReady(n.ready)
}

// pair starts a cluster of two agents.
func (h *host) pair() (one, two *node) {
	h.t.Helper()
	one = h.agent("node1")
	two = h.agent("node2", "--join", one.addr)
	return one, two
}

// status returns the status that an agent reports for a node.
func (h *host) status(agent, node string) string {
	h.t.Helper()
	r := h.do("members", "--agent", agent, "--json")
	if r.code != 0 && !strings.Contains(r.err, "has not joined") {
		h.t.Fatalf("members of %s: %+v", agent, r)
	}
	for line := range strings.Lines(r.out) {
		var m struct{ Name, Status string }
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			h.t.Fatalf("%q: %v", line, err)
		}
		if m.Name == node {
			return m.Status
		}
	}
	return ""
}

func (h *host) awaitStatus(agent, node, status string) {
	h.t.Helper()
	eventually(h.t, agent+" sees "+node+" "+status, func() bool { return h.status(agent, node) == status })
}

// listen starts a listener and waits until it is attached.
func (h *host) listen(agent string, args ...string) *process {
	h.t.Helper()
	p := h.start("", append([]string{"listen", "--agent", agent}, args...)...)
	p.awaitStderr("listening at " + agent)
	return p
}

// printedBy runs a command in this process and returns its output. The command must have no effect other than
// printing.
func printedBy(t *testing.T, args ...string) string {
	var out strings.Builder
	if code := cli.Run(t.Context(), append([]string{"parley"}, args...), cli.Streams{Stdout: &out, Stderr: &out}); code != 0 {
		t.Fatalf("%q: %s", args, &out)
	}
	return out.String()
}
