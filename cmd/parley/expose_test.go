//go:build integration && unix

package main

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/sp"
)

// program starts a third-party program, or skips the test if it is not installed.
func program(t *testing.T, name string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skip(name + " is not installed")
	}
	cmd := exec.Command(path, args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return cmd
}

// answerOf sends a request to url with nngcat and returns the reply.
func answerOf(t *testing.T, url string) string {
	t.Helper()
	out, err := exec.Command("nngcat", "--req", "--dial", url, "--data", "ping", "--raw", "--recv-timeout", "120").Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// An exposed third-party program can be found by name for as long as it runs.
func TestExpose(t *testing.T) {
	h := newHost(t)
	h.pair()
	url := "tcp://" + freeport.Addr(t)
	cat := program(t, "nngcat", "--rep", "--listen", url, "--data", "pong", "--raw")
	x := h.start("", "expose", "answers", "--agent", "node2", "--pattern", "rep", "--listen", url, "--interval", "100ms")
	x.awaitStderr("offering answers/rep")
	found := func() string { return h.do("addr", "--agent", "node1", "node2", "answers/rep").out }
	eventually(t, "node1 finds it", func() bool { return strings.TrimSpace(found()) == url })
	if got := answerOf(t, strings.TrimSpace(found())); got != "pong" {
		t.Errorf("got %q, want pong", got)
	}

	_ = cat.Process.Kill()
	_ = cat.Wait()
	x.awaitStderr("withdrew answers/rep")
	eventually(t, "node1 no longer finds it", func() bool { return found() == "" })
	program(t, "nngcat", "--rep", "--listen", url, "--data", "pong again", "--raw")
	eventually(t, "node1 finds it again", func() bool { return strings.TrimSpace(found()) == url })

	x.signal(syscall.SIGINT)
	if code := x.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	eventually(t, "node1 no longer finds it", func() bool { return found() == "" })
	if err := sp.Probe(t.Context(), url, "rep", sp.Config{}); err != nil {
		t.Errorf("the program stopped with expose, want it still running: %v", err)
	}
}

func TestExposeErrors(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	h.fails(1, []string{"--pattern"}, "expose", "x", "--listen", "tcp://127.0.0.1:1")
	h.fails(1, []string{"name \"no/name\""}, "expose", "no/name", "--pattern", "rep", "--listen", "tcp://127.0.0.1:1")
	h.fails(1, []string{"parley bridge"}, "expose", "x", "--pattern", "rep", "--listen", "ipc:///tmp/x")
	h.fails(1, []string{"not an IP address"}, "expose", "x", "--pattern", "rep", "--listen", "tcp://example.com:1")
	for _, port := range []string{"0", "65536", "http", ""} {
		h.fails(1, []string{"not a port", "--listen"}, "expose", "x", "--pattern", "rep", "--listen", "tcp://127.0.0.1:"+port)
	}
	h.fails(1, []string{"is not a role"}, "expose", "x", "--pattern", "boss", "--listen", "tcp://127.0.0.1:1")
}

// In a secured cluster, expose logs the peers that it rejects, and prints its counters on exit.
func TestExposeReportsTrouble(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.secured("node1")
	url := h.start("", "sp", "rep", "--listen", "tcp://127.0.0.1:0", "-D", "pong").awaitURL()
	x := h.start("", "expose", "answers", "--pattern", "rep", "--listen", url)
	x.awaitStderr("offering")
	h.must("sp", "req", "--dial", "answers", "-D", "ping")
	front := strings.TrimSpace(h.must("addr", "node1", "answers/rep"))
	h.start("", "sp", "req", "--dial", strings.TrimPrefix(front, "tls+"), "-D", "without TLS")
	x.awaitStderr("peer rejected")
	x.signal(syscall.SIGINT)
	x.wantExit(0)
	x.awaitStderr("1 message from the front, 1 message from the back, 0 dropped")
}
