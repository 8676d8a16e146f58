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

// waitLimit bounds how long a test waits for what should come at once, on a
// machine that has other things to do.
const waitLimit = testwait.Limit

// playMain makes the test binary behave as parley.
const playMain = "PARLEY_CHILD_PLAY_MAIN"

// The processes of these tests are this binary itself, so they have the race
// detector when the tests have it.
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

// host is a machine of its own as far as the control sockets go.
type host struct {
	t   *testing.T
	dir string // short, for the sockets
	env []string

	runners *runners // nil: each verb is a process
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

// startWithOutput is start with standard output elsewhere.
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

// run starts the process, which ends with the test at the latest.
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

// wantExit waits for the end of the process with that exit code.
func (p *process) wantExit(code int) {
	p.t.Helper()
	if got := p.wait(); got != code {
		p.t.Errorf("%s: got exit code %d, want %d; standard error: %s", p.name, got, code, p.errOut.String())
	}
}

func (p *process) signal(s syscall.Signal) { p.t.Helper(); p.Signal(s) }
func (p *process) kill()                   { p.Kill() }
func (p *process) wait() int               { p.t.Helper(); p.code = p.Wait(); return p.code }

// suspend returns when the process stands still. Its threads run on until one of them takes the signal.
func (p *process) suspend() {
	p.t.Helper()
	p.Signal(syscall.SIGSTOP)
	p.Until("it is suspended", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.cmd.Process.Pid)) // only Linux has them
		return !slices.ContainsFunc(threads, func(file string) bool {
			stat, err := os.ReadFile(file)
			return err == nil && !strings.Contains(string(stat), ") T ")
		})
	})
}

// signalUntilExit repeats a signal until the process ends, since signals in quick succession count as one.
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

// eventually waits for a condition that may run a verb.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	testwait.For(t, what, harness.Paced(ok))
}

// result of a verb.
type result struct {
	out, err string
	code     int
}

// do runs a verb to its end.
func (h *host) do(args ...string) result { h.t.Helper(); return h.feed("", args...) }

// feed is do with something on standard input.
func (h *host) feed(stdin string, args ...string) result {
	h.t.Helper()
	if h.runners != nil && !slices.Contains(args, "agent") { // an agent changes its process's signals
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

// must is do for a verb that has to succeed; it returns standard output.
func (h *host) must(args ...string) string {
	h.t.Helper()
	r := h.do(args...)
	if r.code != 0 {
		h.t.Fatalf("parley %s: exit code %d\n%s", strings.Join(args, " "), r.code, r.err)
	}
	return r.out
}

// fails runs a verb that has to fail, with that exit code and those words in the
// one line that it writes.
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

// node is an agent that is ready.
type node struct {
	*process
	name, addr, ready string
}

// agent starts an agent on a free port and waits until it is ready.
func (h *host) agent(name string, args ...string) *node {
	h.t.Helper()
	_ = os.Remove(filepath.Join(h.dir, name+".ready")) // that of a killed agent would pass for this one's
	n := h.agentNotReady(name, args...)
	n.awaitReady()
	if i := slices.Index(args, "--join"); i >= 0 {
		h.seedLists(args[i+1], n)
	}
	return n
}

// seedLists waits until the agent of this host that gossips at seed lists n, if there is such an agent.
// A seed answers a join before it takes in the newcomer, so n may be ready first.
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

// pair is two agents that know each other.
func (h *host) pair() (one, two *node) {
	h.t.Helper()
	one = h.agent("node1")
	two = h.agent("node2", "--join", one.addr)
	return one, two
}

// status is what an agent says of a node.
func (h *host) status(agent, node string) string {
	h.t.Helper()
	for line := range strings.Lines(h.must("members", "--agent", agent, "--json")) {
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

// printedBy runs a verb that only prints in this process.
func printedBy(t *testing.T, args ...string) string {
	var out strings.Builder
	if code := cli.Run(t.Context(), append([]string{"parley"}, args...), cli.Streams{Stdout: &out, Stderr: &out}); code != 0 {
		t.Fatalf("%q: %s", args, &out)
	}
	return out.String()
}
