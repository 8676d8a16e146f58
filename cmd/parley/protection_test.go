//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func (h *host) identityFile(node, name, text string) {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, node, name), []byte(text), 0o644); err != nil {
		h.t.Fatal(err)
	}
}

// A misspelt policy loads, reserves its groups, and is reported everywhere.
func TestMisspeltPolicy(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.identityFile("node1", "policy", "node:* * *\nnode:worker-* enter payments,billing\n")
	const warning = "line 2 of the policy has a malformed name after enter"
	for _, args := range [][]string{{"agent", "--identity", "node1", "--check"}, {"ca", "issue", "node1"}} {
		if r := h.do(args...); r.code != 0 || !strings.Contains(r.err, warning) {
			t.Errorf("%v: got %+v, want success with the warning", args, r)
		}
	}
	one := h.secured("node1")
	one.awaitStderr(warning)
	if out := h.do("doctor", "--agent", "node1", "--json").out; !strings.Contains(out, warning) || strings.Contains(out, "billing") {
		t.Errorf("doctor printed %s, want the warning without the group's name", out)
	}
	if r := h.do("listen", "--agent", "node1", "--group", "billing"); !strings.Contains(r.err, "reserves the group") {
		t.Errorf("got %+v, want the group to be reserved", r)
	}
	h.identityFile("node1", "policy", "node:* send orders.>\n")
	one.signal(syscall.SIGHUP)
	one.awaitStderr("line 1 of the policy has a topic that is taken literally")
}

func TestCheckWarnsOfKeyAlone(t *testing.T) {
	h := newHost(t)
	h.must("keygen", "--out", "key")
	r := h.do("agent", "--check", "--name", "node1", "--bind", "0.0.0.0:0", "--key-file", "key", "--insecure")
	if r.code != 0 || !strings.Contains(r.err, "can read its messages") {
		t.Errorf("got %+v, want success with a warning, despite the key", r)
	}
}

// A rotation does not start while a node lacks a revocation.
func TestRotateReportsDifferingRevocationLists(t *testing.T) {
	h := newHost(t)
	h.securedTrio()
	old := h.gossipKey("node1")
	h.identityFile("node1", "revoked", "node:node9\n")
	h.identityFile("node2", "revoked", "# lost\r\nnode:node9\r\n")
	const differs = "the revocation list of node3 differs from that of node1, node2"
	h.fails(8, []string{differs}, "keys", "rotate", "--agent", "node3")
	if r := h.do("keys", "list", "--agent", "node1"); !strings.Contains(r.err, differs) || h.gossipKey("node1") != old {
		t.Errorf("got %+v, want an unchanged key and a note that node3's list differs", r)
	}
	h.identityFile("node3", "revoked", "node:node9\n")
	h.must("keys", "rotate", "--agent", "node3")
}

// If a node's policy forbids a rotation, the error states that without repetition and includes the topic to allow.
func TestRotateReportsAForbiddingPolicy(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	h.identityFile("node2", "policy", "node:* send *\n")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	h.awaitStatus("node1", "node2", "alive")
	old := h.gossipKey("node1")

	r := h.do("keys", "rotate", "--agent", "node1")
	const reason = "its policy does not allow this node to send that: changing keys requires the right to send a request on $keys"
	said := r.out + r.err
	if r.code != 8 || !strings.Contains(said, reason) || strings.Count(said, "does not allow") != strings.Count(said, reason) {
		t.Errorf("got %+v, want exit code 8 and the policy reason", r)
	}
	if h.gossipKey("node1") != old || h.gossipKey("node2") != old {
		t.Error("a key has changed")
	}
}

// A handler has the agent's permissions, and --check warns about that.
func TestHandlersCanReadTheKey(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.identityFile("node1", "agent.toml", "[[handler]]\nexec = 'head -n 1 node1/node.key'\n")
	if r := h.do("agent", "--check", "--identity", "node1", "--config", "node1/agent.toml"); !strings.Contains(r.err, "they can read its private key") {
		t.Errorf("got %+v, want a warning about the private key", r)
	}
	h.secured("node1", "--config", "node1/agent.toml")
	if out := h.must("request", "--agent", "node1", "--wait", "node1", "x"); !strings.Contains(out, "BEGIN PRIVATE KEY") {
		t.Errorf("SECURITY.md is out of date: %q", out)
	}
}
