//go:build integration

package main

import (
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// inShell starts parley from a shell script, which must end with exec "$@". The test is skipped if the system does
// not allow attr.
func (h *host) inShell(attr *syscall.SysProcAttr, stdin *os.File, script string, args ...string) *process {
	h.t.Helper()
	if attr != nil && attr.Cloneflags != 0 {
		probe := exec.Command("true")
		probe.SysProcAttr = attr
		if err := probe.Run(); err != nil {
			h.t.Skipf("needs root to create a namespace: %v", err)
		}
	}
	p := h.shellProcess(attr, stdin, script, args...)
	p.run()
	return p
}

// shellProcess returns the process of inShell without starting it.
func (h *host) shellProcess(attr *syscall.SysProcAttr, stdin *os.File, script string, args ...string) *process {
	p := &process{t: h.t, name: strings.Join(args, " ")}
	p.cmd = exec.Command("sh", append([]string{"-c", script, "sh", os.Args[0]}, args...)...)
	p.cmd.Env, p.cmd.Dir, p.cmd.SysProcAttr = h.env, h.dir, attr
	if stdin != nil {
		p.cmd.Stdin = stdin
	}
	return p
}

// inTerminal starts parley in a new pseudo-terminal, whose output goes to the process's errOut. hangUp closes the
// terminal.
func (h *host) inTerminal(args ...string) (p *process, hangUp func()) {
	h.t.Helper()
	if signal.Ignored(syscall.SIGHUP) { // as under nohup; children inherit that unless the signal is caught
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	screen, tty := harness.OpenTerminal(h.t)
	hangUp = func() { screen.Close() }
	defer tty.Close()
	p = h.shellProcess(&syscall.SysProcAttr{Setsid: true, Setctty: true}, tty, `exec "$@" >&0 2>&0`, args...)
	p.screen = screen
	p.run()
	return p, hangUp
}

// At a terminal, printing an outbox message without a topic counts as handling it. The agent leaves when the terminal
// closes, even if it has a configuration to reload.
func TestAgentInTerminal(t *testing.T) {
	h := newWorkerHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.touch("empty.toml")
	two, hangUp := h.inTerminal("agent", "--name", "node2", "--bind", "127.0.0.1:0", "--join", one.addr, "--config", "empty.toml")
	h.stores("-a", "node1", "node2", "read me")
	two.awaitStderr(`"read me"`)
	h.awaitEmptyOutbox("node1")
	hangUp()
	two.wantExit(0)
	h.awaitStatus("node1", "node2", "left")

	three := h.agent("node3") // has nothing to reload
	three.signal(syscall.SIGHUP)
	three.wantExit(0)
}

func TestAgentUnderNohup(t *testing.T) {
	h := newHost(t)
	p := h.inShell(nil, nil, `trap "" HUP; exec "$@"`, "agent", "--name", "node1", "--bind", "127.0.0.1:0")
	p.awaitStderr("Another node joins")
	p.signal(syscall.SIGHUP)
	p.awaitStderr("nothing to reload")
	h.must("info")
}

func TestNamedAfterHost(t *testing.T) {
	h := newHost(t)
	if _, err := exec.LookPath("hostname"); err != nil {
		t.Skip(err)
	}
	named := func(want string, args ...string) {
		t.Helper()
		p := h.inShell(&syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUTS}, nil, `hostname web.fra.example.com; exec "$@"`,
			append([]string{"agent", "--bind", "127.0.0.1:0"}, args...)...)
		p.awaitStderr("Another node joins")
		h.must("leave", "--agent", want)
	}
	named("web.fra.example.com")
	// If the data directory belongs to the short host name, the agent keeps that name.
	h.agent("web", "--data-dir", "data").crash()
	named("web", "--data-dir", "data")
}

func TestFirstProcessReapsOrphans(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	// The first command prints the PID of its orphan. Later commands check that it has been reaped, because a zombie
	// can still be signalled.
	l := h.inShell(&syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}, nil, `exec "$@"`, "listen", "--exec",
		`pid=$(cat); test -z "$pid" && { sleep 0.1 & echo $!; exit 0; }; kill -0 $pid || exit 3`)
	l.awaitStderr("listening at")
	orphan := strings.TrimSpace(h.must("request", "node1", ""))
	eventually(t, "the orphan is reaped", func() bool {
		r := h.do("request", "node1", orphan)
		if r.code != 0 && !strings.Contains(r.err, "exit status 3") {
			t.Fatalf("the command's exit code was lost: %+v", r)
		}
		return r.code != 0
	})
}

// If the agent has handlers, SIGHUP reloads them even at a terminal. The agent still leaves when the terminal closes.
func TestHandlersInTerminal(t *testing.T) {
	h := newHost(t)
	h.script("parley.toml", "[[handler]]\nexec = 'cat'")
	p, hangUp := h.inTerminal("agent", "--name", "w1", "--bind", "127.0.0.1:0", "--config", "parley.toml")
	p.awaitStderr("handler started")
	p.signal(syscall.SIGHUP)
	p.awaitStderr("configuration reloaded")
	hangUp()
	p.wantExit(0)
}

func TestTagsInTerminal(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--tag", "zones=a,b")
	tags, _ := h.inTerminal("tags")
	tags.awaitStderr(`zones="a,b"`)
}
