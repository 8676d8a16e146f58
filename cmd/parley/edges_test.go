//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

func (h *host) appears(file string) {
	h.t.Helper()
	eventually(h.t, file+" exists", func() bool {
		_, err := os.Stat(filepath.Join(h.dir, file))
		return err == nil
	})
}

func (h *host) create(file, text string) {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, file), []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// untilGo is a shell command that blocks until the test creates the file "go".
const untilGo = "until [ -e go ]; do sleep 0.05; done"

func TestJoiningAgentReportsNotReadyInsteadOfUnknownNode(t *testing.T) {
	h := newHost(t)
	b := h.agent("b", "--group", "w")
	b.suspend()
	a := h.agentNotReady("a", "--retry-join", b.addr)
	a.awaitStderr("gossip")

	// The agent is still joining, or its first attempt has failed and it is alone.
	for _, call := range []string{"send b x", "request @w x", "push b x", "ping b", "rtt b", "addr b"} {
		eventually(t, call+" says that the agent is not ready", func() bool { // a starved agent may miss the timeout
			r := h.do(append(strings.Fields(call), "--agent", "a", "--timeout", "200ms")...)
			if r.code != 2 && r.code != 5 {
				t.Fatalf("%s: got %+v, want exit code 2 or 5", call, r)
			}
			return r.code == 2 && (strings.Contains(r.err, "not ready") || strings.Contains(r.err, "has not joined"))
		})
	}
	b.signal(syscall.SIGCONT)
	h.must("send", "--agent", "a", "--wait", "b", "x")
	h.fails(3, []string{"no node with that name"}, "send", "--agent", "a", "c", "x")
}

func TestAgentWithSilentSeedsClaimsNothing(t *testing.T) {
	h := newHost(t)
	h.create("a.toml", "[[event-handler]]\nexec = 'wc -l >> configured'\n")
	a := h.agent("a", "--retry-join", freeport.Addr(t), "--map", "flags", "--config", "a.toml")
	h.start("", "events", "--agent", "a", "--exec", "wc -l >> attached").awaitStderr("none of its seeds has responded")
	for _, call := range []string{
		"send b x", "trace b", "trace b --dry-run", "members", "broadcast x", "broadcast --reliable --alive x",
		"request --all --to * x", "publish t x", "publish --acked t x",
	} {
		h.wantOutput(2, []string{"NOT DELIVERED", "none of its seeds has responded"}, append(strings.Fields(call), "--agent", "a")...)
	}
	for _, call := range []string{"map get flags k", "map get flags k --wait", "map ls flags"} {
		h.timesOut([]string{"has not caught up"}, append(strings.Fields(call), "--agent", "a", "--timeout", "200ms")...)
	}
	h.must("send", "--agent", "a", "a", "x")

	// The first run of an event handler has the whole cluster.
	h.agent("b", "--join", a.addr)
	for _, file := range []string{"configured", "attached"} {
		var counts []byte
		eventually(t, file+" has run", func() bool {
			counts, _ = os.ReadFile(filepath.Join(h.dir, file))
			return len(counts) > 0
		})
		if first := strings.Fields(string(counts))[0]; first != "3" {
			t.Errorf("the first run of the %s handler got %s events, want a resync and two members", file, first)
		}
	}
}

func TestReusedIdempotencyKeyIsRejected(t *testing.T) {
	h := newHost(t)
	b := h.agent("b")
	h.agent("a", "--join", b.addr, "--http", "127.0.0.1:0")
	h.listen("b", "--exec", "tee -a seen")
	send := []string{"send", "--agent", "a", "--idempotency-key", "k", "b"}
	h.must(append(send, "tea")...)
	h.must(append(send, "tea")...)
	h.fails(8, []string{"NOT DELIVERED", "a different body", "which was handled", "--idempotency-key"}, append(send, "pie")...)
	gateway := h.httpOf("a")
	gateway.key = "k"
	gateway.call(200, "handled", "POST", "/v1/nodes/b/send", "tea")
	gateway.call(422, "key_reused", "POST", "/v1/nodes/b/request", "tea")
	gateway.call(422, "a unique Idempotency-Key", "POST", "/v1/nodes/b/send?topic=other", "tea")
	gateway.call(400, "also set owner", "POST", "/v1/nodes/@w/send", "tea")
	if seen, _ := os.ReadFile(filepath.Join(h.dir, "seen")); string(seen) != "tea" {
		t.Errorf("the handler saw %q, want tea once", seen)
	}
}

func TestCommandThatNeverStarted(t *testing.T) {
	h := newHost(t)
	one, _ := h.pair()
	h.listen("node2", "--topic", "single", "--exec", "./missing --fast")
	h.listen("node2", "--topic", "script", "--exec", "touch ran; ./missing")
	h.fails(7, []string{"NOT DELIVERED", "cannot run", "./missing does not exist", "correct the command"}, "send", "--agent", "node1", "--topic", "single", "node2", "x")
	h.fails(7, []string{"HANDLER FAILED"}, "send", "--agent", "node1", "--topic", "script", "node2", "x")

	if err := os.WriteFile(filepath.Join(h.dir, "missing"), []byte("#!/bin/sh\necho 'try --wait' >&2; exit 127\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	h.agent("web", "--join", one.addr, "--http", "127.0.0.1:0")
	h.httpOf("web").call(424, "try --wait", "POST", "/v1/nodes/node2/send?topic=single&wait=true", "x")
}

// A deployment may remove a script while it runs. The script is then missing, although it has received its message.
func TestCommandThatVanishedHasStarted(t *testing.T) {
	h := newHost(t)
	h.agent("a")
	if err := os.WriteFile(filepath.Join(h.dir, "job"), []byte("#!/bin/sh\nrm \"$0\"\n./helper\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	h.listen("a", "--exec", "./job")
	h.fails(7, []string{"HANDLER FAILED", "helper"}, "send", "--agent", "a", "a", "x")
	h.fails(7, []string{"NOT DELIVERED", "./job does not exist"}, "send", "--agent", "a", "a", "x")
}

func TestStoppingAgentHandlesItsPushes(t *testing.T) {
	h := newHost(t)
	h.create("b.toml", "[[handler]]\nexec = 'touch begun; "+untilGo+"; cat >> seen'\n")
	b := h.agent("b", "--config", "b.toml", "--grace", "2m")
	h.agent("a", "--join", b.addr)
	for _, body := range []string{"1", "2", "3"} {
		h.must("push", "--agent", "a", "b", body)
	}
	h.appears("begun")
	b.signal(syscall.SIGTERM)
	b.awaitStderr("leaving")
	h.create("go", "")
	b.wantExit(0)
	if seen, _ := os.ReadFile(filepath.Join(h.dir, "seen")); string(seen) != "123" {
		t.Errorf("the handler saw %q, want 123", seen)
	}
}
