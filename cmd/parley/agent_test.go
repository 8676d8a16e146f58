//go:build integration && unix

package main

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func atoi(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(strings.TrimSpace(s))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func gone(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}

func TestAgentLeaves(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*host, *node){
		"interrupt": func(_ *host, n *node) { n.signal(syscall.SIGINT) },
		"SIGTERM":   func(_ *host, n *node) { n.signal(syscall.SIGTERM) },
		"SIGTERM, as timeout(1) sends it": func(_ *host, n *node) {
			n.signal(syscall.SIGTERM)
			_ = n.cmd.Process.Signal(syscall.SIGTERM)
		},
		"parley leave": func(h *host, n *node) { h.must("leave", "--agent", n.name) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			one, two := h.pair()
			socket := filepath.Join(h.dir, "parley", "node2.sock")
			if gone(socket) {
				t.Fatal("there is no control socket at", socket)
			}
			listener := h.listen("node2")
			end(h, two)
			if code := two.wait(); code != 0 {
				t.Errorf("got exit code %d, want 0", code)
			}
			if !gone(two.ready) || !gone(socket) || !gone(socket+".lock") {
				t.Error("files were left behind")
			}
			listener.awaitStderr("waiting for it to start again")
			h.awaitStatus("node1", "node2", "left")
			h.fails(4, []string{"NOT DELIVERED", "left"}, "send", "node2", "x")
			one.awaitStderr("member left")
		})
	}
}

func TestSecondSignalExitsImmediately(t *testing.T) {
	t.Parallel()
	for sig, code := range map[syscall.Signal]int{syscall.SIGINT: 130, syscall.SIGTERM: 143} {
		t.Run(sig.String(), func(t *testing.T) {
			h := newHost(t)
			one := h.agent("node1")
			// A long-running handler blocks the graceful shutdown.
			busy := filepath.Join(h.dir, "busy")
			h.listen("node1", "--exec", "touch "+busy+"; exec sleep 1000")
			h.start("", "request", "node1", "x", "--timeout", "50s")
			eventually(t, "the command runs", func() bool { return !gone(busy) })
			one.signal(sig)
			one.awaitStderr("leaving")
			one.signalUntilExit(sig)
			if got := one.wait(); got != code {
				t.Errorf("the exit code is %d, want %d", got, code)
			}
		})
	}
}

func TestAgentIsKilled(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	two.crash()
	h.awaitStatus("node1", "node2", "failed")
	h.fails(4, []string{"NOT DELIVERED", "failed"}, "send", "--agent", "node1", "node2", "x")
	// The stale socket of the killed agent must not count as a running agent or prevent a restart.
	if got := h.must("info"); !strings.Contains(got, "node1") {
		t.Errorf("got %s, want the info of node1 despite the stale socket", got)
	}
	two = h.agent("node2", "--join", one.addr)
	h.awaitStatus("node1", "node2", "alive")
	h.must("send", "--agent", "node1", "node2", "again", "--wait")
	two.awaitStdout(`"again"`)
}

func TestSuspendedAgentFailsAndRecovers(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	one.suspend()
	h.fails(2, []string{"does not respond", "NOT DELIVERED"}, "send", "--agent", "node1", "node2", "x", "--timeout", "100ms")
	// A suspended agent still owns its name and its socket.
	second := h.agentNotReady("node1")
	if code := second.wait(); code != 1 || !strings.Contains(second.errOut.String(), "already running") {
		t.Errorf("second agent with the same name: got exit code %d, %s; want 1 and already running", code, second.errOut.String())
	}
	h.awaitStatus("node2", "node1", "failed")
	one.signal(syscall.SIGCONT)
	h.awaitStatus("node2", "node1", "alive")
	h.awaitStatus("node1", "node2", "alive")
	h.must("send", "--agent", "node1", "node2", "awake", "--wait")
	two.awaitStdout(`"awake"`)
}

func TestSIGHUPReloadsTheConfiguration(t *testing.T) {
	h := newHost(t)
	config := filepath.Join(h.dir, "parley.toml")
	set := func(text string) {
		t.Helper()
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	set("name = \"node1\"\ntag = [\"role=web\"]\nbind = \"127.0.0.1:0\"\n")
	ready := filepath.Join(h.dir, "node1.ready")
	one := &node{process: h.start("", "agent", "--config", config, "--ready-file", ready), name: "node1", ready: ready}
	one.awaitReady()
	if got := h.must("tags"); got != "role=web\n" {
		t.Errorf("got initial tags %q, want role=web", got)
	}
	set("name = \"node1\"\ntag = [\"role=db\"]\nlog-level = \"debug\"\n")
	one.signal(syscall.SIGHUP)
	eventually(t, "the new tags are there", func() bool { return h.must("tags") == "role=db\n" })
	one.awaitStderr("log-level=DEBUG")

	set("nmae = \"node1\"\n")
	one.signal(syscall.SIGHUP)
	one.awaitStderr("cannot reload the configuration")
	if got := h.must("tags"); got != "role=db\n" {
		t.Errorf("a bad file changed the tags to %q", got)
	}
	one.signal(syscall.SIGTERM)
	if code := one.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
}

func TestSeeds(t *testing.T) {
	h := newHost(t)
	dead := h.agentNotReady("node1", "--join", "127.0.0.1:9")
	if code := dead.wait(); code != 5 || !strings.Contains(dead.errOut.String(), "join via 127.0.0.1:9 failed") {
		t.Errorf("dead seed: got exit code %d, %s; want 5 and a join error", code, dead.errOut.String())
	}
	if !gone(dead.ready) || !gone(filepath.Join(h.dir, "parley", "node1.sock")) {
		t.Error("files were left behind")
	}

	// The seed has not started yet.
	addr := freeport.Addr(t)
	h.agent("node2", "--retry-join", addr).awaitStderr("alone so far")
	if got := h.must("info"); !strings.Contains(got, addr+" failed") || !strings.Contains(got, "refused") {
		t.Errorf("info does not explain why the node is alone:\n%s", got)
	}
	h.agent("node3", "--bind", addr)
	h.awaitStatus("node2", "node3", "alive")

	// A node that is its own seed does not wait.
	addr = freeport.Addr(t)
	h.agent("node4", "--bind", addr, "--retry-join", addr)
	addr = freeport.Addr(t)
	h.agent("node5", "--bind", addr, "--join", addr)
}

func TestKeys(t *testing.T) {
	h := newHost(t)
	for _, key := range []string{"a", "b"} {
		h.must("keygen", "--out", filepath.Join(h.dir, key))
	}
	a, b := filepath.Join(h.dir, "a"), filepath.Join(h.dir, "b")
	one := h.agent("node1", "--key-file", a)
	if !strings.Contains(one.errOut.String(), "encrypted     the member list only") {
		t.Errorf("the banner does not say what is encrypted:\n%s", one.errOut.String())
	}
	h.agent("node2", "--key-file", a, "--join", one.addr)
	for _, args := range [][]string{nil, {"--key-file", b}} {
		other := h.agentNotReady("node3", append(args, "--join", one.addr)...)
		if code := other.wait(); code != 8 || !strings.Contains(other.errOut.String(), "--key-file") {
			t.Errorf("wrong key %q: got exit code %d, %s; want 8 and advice about --key-file", args, code, other.errOut.String())
		}
		h.fails(8, []string{"key"}, append([]string{"send", "node2", "x", "--join", one.addr}, args...)...)
	}
	h.must("send", "node2", "x", "--join", one.addr, "--key-file", a)
	// A rejected node is not ready, even if a killed agent left a ready file behind.
	h.touch("node4.ready")
	rejected := h.agentNotReady("node4", "--key-file", b, "--retry-join", one.addr)
	rejected.awaitStderr("not ready")
	if !gone(rejected.ready) {
		t.Error("a rejected node is ready")
	}
	h.must("info", "--ready", "--agent", "node1")
	h.fails(1, []string{"not ready"}, "info", "--ready", "--agent", "node4")
	h.fails(1, []string{"node5"}, "info", "--ready", "--agent", "node5")
	rejected.signal(syscall.SIGTERM)
	rejected.wantExit(0)
	h.fails(1, []string{"process list", "PARLEY_KEY"}, "agent", "--key", "secret!")
}

func TestPorts(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1")
	h.fails(1, []string{one.addr, "in use", "--bind"}, "agent", "--name", "node2", "--bind", one.addr)

	h.fails(1, []string{"in use", "--rep-port"}, "agent", "--name", "node5", "--bind", "127.0.0.1:0", "--rep-port", one.addr[strings.LastIndex(one.addr, ":")+1:])

	// The overlay's ports can be fixed with flags.
	var flags []string
	ports := map[string]string{"unicast-rep": "--rep-port", "unicast-pull": "--pull-port", "rep": "--plain-rep-port", "pull": "--plain-pull-port"}
	for name, flag := range ports {
		ports[name] = freeport.Port(t)
		flags = append(flags, flag, ports[name])
	}
	h.agent("node4", flags...)
	for name, port := range ports {
		if got := h.must("addr", "--agent", "node4", "node4", name); got != "tcp://127.0.0.1:"+port+"\n" {
			t.Errorf("%s is at %s, want port %s", name, got, port)
		}
	}
}

// Without --bind, the agent falls back to another port.
func TestDefaultPortInUse(t *testing.T) {
	h := newHost(t)
	l, err := net.Listen("tcp", "127.0.0.1:7946")
	if err != nil {
		t.Skipf("another program has the port, and may release it at any time: %v", err)
	}
	defer l.Close()
	ready := filepath.Join(h.dir, "node3.ready")
	three := &node{process: h.start("", "agent", "--name", "node3", "--ready-file", ready), name: "node3", ready: ready}
	three.awaitReady()
	three.awaitStderr("port 7946 is taken")
	if strings.HasSuffix(three.addr, ":7946") || !strings.HasPrefix(three.addr, "127.0.0.1:") {
		t.Errorf("got address %s, want another port on 127.0.0.1", three.addr)
	}
}

func TestSocketFlag(t *testing.T) {
	h := newHost(t)
	socket := filepath.Join(h.dir, "sub", "ctl")
	h.agent("node1", "--socket", socket)
	if got := h.must("info", "--socket", socket); !strings.Contains(got, socket) {
		t.Errorf("info lacks the socket path:\n%s", got)
	}
	h.fails(1, []string{"shorter"}, "agent", "--name", "node2", "--bind", "127.0.0.1:0", "--socket", filepath.Join(h.dir, strings.Repeat("x", 120)))
	// A second agent on the same socket must not disturb the first.
	second := h.start("", "agent", "--name", "node2", "--bind", "127.0.0.1:0", "--socket", socket, "--ready-file", filepath.Join(h.dir, "node1.ready"))
	if code := second.wait(); code != 1 || !strings.Contains(second.errOut.String(), "already running") {
		t.Errorf("second agent on the socket: got exit code %d, %s; want 1 and already running", code, second.errOut.String())
	}
	if gone(filepath.Join(h.dir, "node1.ready")) {
		t.Error("the second agent removed the first agent's ready file")
	}
}

func TestAgentSurvivesAClosedStdout(t *testing.T) {
	h := newHost(t)
	ready := filepath.Join(h.dir, "node1.ready")
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	one := h.startWithOutput(w, "agent", "--name", "node1", "--bind", "127.0.0.1:0", "--ready-file", ready)
	w.Close()
	eventually(t, "it is ready", func() bool { return !gone(ready) })
	r.Close()
	var sent result
	eventually(t, "the pipe has no reader", func() bool { // a child process of another test holds the pipe until it calls exec
		sent = h.do("send", "node1", "x")
		return sent.code != 0
	})
	h.check(sent, 7, []string{"HANDLER FAILED", "could not print"}, "send")
	h.must("ping", "node1", "-c", "1")
	one.signal(syscall.SIGTERM)
	if code := one.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
}

// TestStartAgainAfterLeave checks that the socket is free when "parley leave" returns, even if a client was still
// connected to it.
func TestStartAgainAfterLeave(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	idle, err := net.Dial("unix", filepath.Join(h.dir, "parley", "node1.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	h.must("leave", "--agent", "node1")
	h.agent("node1")
}

func TestLeaveWaitsForTheGrace(t *testing.T) {
	h := newHost(t)
	config := filepath.Join(t.TempDir(), "agent.toml")
	if err := os.WriteFile(config, []byte("[[handler]]\ntopic = \"slow\"\nexec = \"echo $((6*7))-begun >&2; sleep 60\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1", "--config", config, "--grace", "13s")
	h.agent("node2", "--join", one.addr)
	request := h.start("", "request", "--agent", "node2", "--timeout", "1m", "--topic", "slow", "node1", "x")
	one.awaitStderr("42-begun")
	h.env = append(h.env, "PARLEY_TIMEOUT=")
	leave := h.start("", "leave", "--agent", "node1")
	testwait.For(t, "node1 to withdraw its endpoint", func() bool { return !strings.Contains(h.do("addr", "--agent", "node2", "node1", "--all").out, "rep") })
	h.fails(7, []string{"(NOT DELIVERED): it is shutting down"}, "send", "--agent", "node2", "node1", "x")
	leave.awaitStderr("waiting up to 16s")
	leave.awaitStderr("left")
	request.awaitStderr("(UNKNOWN): ")
	request.awaitStderr("the handler may have run")
	one.awaitStderr("--grace expired with 1 handler running")
	// The reason is the shutdown or the canceled call, whichever reaches the handler's runner first.
	one.awaitStderr("the command was stopped: ")
	if log := one.errOut.String(); strings.Contains(log, "restart it") {
		t.Errorf("the agent advises a restart after a requested shutdown:\n%s", log)
	}
}

func TestReadyMeansJoined(t *testing.T) {
	h := newHost(t)
	a, b := freeport.Addr(t), freeport.Addr(t)
	h.agent("a", "--bind", a, "--retry-join", a, "--retry-join", b)
	second := h.agent("b", "--bind", b, "--retry-join", a, "--retry-join", b)
	h.must("send", "--agent", "b", "a", "first words")
	second.awaitStderr("joined: 2 nodes alive")
}

func TestLogIsAllJSON(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--log-format", "json", "--print", "yes", "--plain", "false", "--relay", "no")
	h.must("send", "node1", "hello")
	failed := h.do("agent", "--log-format", "json", "--print", "maybe")
	if !strings.Contains(failed.err, `"level":"ERROR"`) || !strings.Contains(failed.err, "auto, on or off") {
		t.Errorf("invalid flag: got %+v, want a JSON error that lists the valid values", failed)
	}
	one.signal(syscall.SIGTERM)
	one.wantExit(0)
	for line := range strings.Lines(one.out.String() + one.errOut.String() + failed.err) {
		if !json.Valid([]byte(line)) {
			t.Errorf("not JSON: %s", line)
		}
	}
	one.awaitStderr(one.addr)
}

func TestForgetMembers(t *testing.T) {
	h := newHost(t)
	h.pair()
	h.must("leave", "--agent", "node2")
	h.awaitStatus("node1", "node2", "left")
	if got := h.must("members", "--forget", "--name", "node1"); got != "" || h.status("node1", "node2") != "left" {
		t.Errorf("a filter that matches only a live node forgot %q", got)
	}
	if got := h.must("members", "--forget"); !strings.Contains(got, "node2") || h.status("node1", "node2") != "" {
		t.Errorf("--forget printed %q, want node2 printed and forgotten", got)
	}
}
