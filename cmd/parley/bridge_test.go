//go:build integration && unix

package main

import (
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// A third-party client reaches the current provider of a service through one fixed address.
func TestBridge(t *testing.T) {
	h := newHost(t)
	h.pair()
	b := h.start("", "bridge", "--agent", "node1", "--pattern", "rep", "--listen", "tcp://127.0.0.1:0", "--to", "answers")
	b.awaitStdout("tcp://")
	front := strings.TrimSpace(b.out.String())
	url := "tcp://" + freeport.Addr(t)
	cat := program(t, "nngcat", "--rep", "--listen", url, "--data", "one", "--raw")
	first := h.start("", "expose", "answers", "--agent", "node2", "--pattern", "rep", "--listen", url, "--interval", "100ms")
	if got := answerOf(t, front); got != "one" {
		t.Errorf("got %q, want one", got)
	}
	elsewhere := "tcp://" + freeport.Addr(t)
	program(t, "nngcat", "--rep", "--listen", elsewhere, "--data", "two", "--raw")
	h.start("", "expose", "answers", "--agent", "node1", "--pattern", "rep", "--listen", elsewhere, "--interval", "100ms").awaitStderr("offering")
	_ = cat.Process.Kill()
	_ = cat.Wait()
	first.awaitStderr("withdrew")
	if got := answerOf(t, front); got != "two" {
		t.Errorf("got %q, want two", got)
	}
	b.signal(syscall.SIGINT)
	if code := b.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
}

// A bridge can offer another node's service under the same name.
func TestBridgeToTheSameNameElsewhere(t *testing.T) {
	h := newHost(t)
	h.pair()
	h.start("", "sp", "rep", "--agent", "node2", "--listen", "answers", "-D", "of node2").awaitStderr("offering")
	h.fails(1, []string{"would loop back"}, "bridge", "--agent", "node2", "--pattern", "rep", "--listen", "answers", "--to", "parley://node2/answers")
	h.start("", "bridge", "--agent", "node1", "--pattern", "rep", "--listen", "answers", "--to", "parley://node2/answers").awaitStdout("tcp://")
	if got := h.must("sp", "req", "--agent", "node1", "--dial", "parley://node1/answers", "-D", "x"); got != "of node2\n" {
		t.Errorf("got %q, want the reply of node2", got)
	}
}

func TestBridgeErrors(t *testing.T) {
	h := newHost(t)
	h.fails(1, []string{"--to"}, "bridge", "--pattern", "rep", "--listen", "tcp://127.0.0.1:0")
	h.fails(1, []string{"is not a role"}, "bridge", "--pattern", "boss", "--listen", "tcp://127.0.0.1:0", "--to", "tcp://127.0.0.1:1")
	h.fails(1, []string{"would loop back"}, "bridge", "--pattern", "rep", "--listen", "x", "--to", "x")
	h.fails(1, []string{"missing port"}, "bridge", "--pattern", "rep", "--listen", "tcp://127.0.0.1:0", "--to", "tcp://127.0.0.1")
	h.fails(2, nil, "bridge", "--pattern", "rep", "--listen", "tcp://127.0.0.1:0", "--to", "x")
}
