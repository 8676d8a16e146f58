//go:build integration && unix

package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// wantOutput runs a command that must exit with code and print all words. It checks nothing if words is empty.
func (h *host) wantOutput(code int, words []string, args ...string) {
	h.t.Helper()
	r := h.do(args...)
	if r.code != code {
		h.t.Fatalf("%v: got %+v, want exit code %d", args, r, code)
	}
	for _, word := range words {
		if !strings.Contains(r.out+r.err, word) {
			h.t.Fatalf("%v: got %+v, want the output to contain %q", args, r, word)
		}
	}
}

func TestRevokePublishesTheList(t *testing.T) {
	h := newHost(t)
	one, two, three := h.securedTrio()
	h.issued("admin")
	h.awaitStatus("node1", "node3", "alive")
	h.wantOutput(0, []string{"1 revocation,", "at 2 of 2 nodes", "keys rotate"}, "ca", "revoke", "node3", "--agent", "node1", "--timeout", "1m")
	h.awaitStatus("node2", "node3", "failed")
	h.must("keys", "rotate", "--agent", "node2", "--timeout", "1m")

	// The list survives a restart without peers, and the command reports a node that is down.
	two.kill()
	h.awaitStatus("node1", "node2", "failed")
	h.identityFile("admin", "gossip.key", h.gossipKey("node1"))
	h.wantOutput(6, []string{"at 1 of 2 nodes", "not confirmed by node2", "when it returns", "no member nodr4"},
		"ca", "revoke", "node:nodr4", "--join", one.addr, "--identity", "admin", "--timeout", "1m")
	h.identityFile("node3", "gossip.key", h.gossipKey("node1"))
	two = h.secured("node2")
	h.wantOutput(8, []string{"revoked"}, "send", "--join", two.addr, "--identity", "node3", "node2", "hello")
	two.kill()

	// A stale copy of the CA must not silently lift a revocation.
	if err := os.CopyFS(filepath.Join(h.dir, "copy"), os.DirFS(filepath.Join(h.dir, "ca"))); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(filepath.Join(h.dir, "copy", "revoked.signed")), os.Chmod(filepath.Join(h.dir, "copy", "ca.key"), 0o600)); err != nil {
		t.Fatal(err)
	}
	h.identityFile("copy", "revoked", "# stale\n")
	h.secured("node2", "--join", one.addr)
	h.wantOutput(0, []string{"also contains node:node3, node:nodr4", "3 revocations"}, "ca", "revoke", "serial:4f", "--ca", "copy", "--agent", "node1", "--timeout", "1m")

	// Deleting a line lifts its revocation.
	three.kill()
	h.identityFile("copy", "revoked", "# nobody\n")
	h.do("ca", "revoke", "--ca", "copy", "--agent", "node1", "--timeout", "1m") // node3 is a failed member again
	h.secured("node3", "--join", one.addr)
	h.awaitStatus("node2", "node3", "alive")
}

// A revoked node knows no live member. Its errors must blame the revocation, not the receiver.
func TestErrorsOfARevokedNodeExplainTheRevocation(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	h.identityFile("node2", "revoked", "node:node1\n")
	two := h.secured("node2")
	h.secured("node1", "--data-dir", filepath.Join(h.dir, "data"))

	const obstacle = "rejects this node's certificate"
	h.awaitHint(8, obstacle, "join "+two.addr)
	h.awaitHint(3, obstacle, "send node2 x")
	h.awaitHint(3, "no node with that name is known", "send node2 x")
	h.awaitHint(3, obstacle, "send @workers x")
	for _, receiver := range []string{"node2", "@workers"} {
		h.timesOut([]string{obstacle, "parley ca issue"}, "send", "--agent", "node1", "--wait", "--timeout", "100ms", receiver, "x")
		h.wantOutput(0, []string{"stored as", obstacle, "parley ca issue"}, "send", "--agent", "node1", "--outbox", "--timeout", "1m", receiver, "x")
		h.wantOutput(0, []string{obstacle}, "outbox", "ls", "--agent", "node1", "--node", receiver)
	}
}

// A leaf without a home does not learn of joins, and cannot tell whether a node has failed.
func TestErrorsOfALeafWithoutAHomeExplainTheCause(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	home := h.secured("node2")
	h.secured("node1", "--join", home.addr, "--leaf", "--data-dir", filepath.Join(h.dir, "data"))
	h.wantNoHint("any home", "send node3 x")
	home.kill()
	h.awaitStatus("node1", "node2", "failed")

	const obstacle, unknown = "cannot reach any home", "cannot look up other nodes"
	h.wantOutput(4, []string{unknown, obstacle}, "send", "--agent", "node1", "--timeout", "1m", "node3", "x")
	for _, receiver := range []string{"node2", "node3", "@workers"} {
		h.timesOut([]string{obstacle}, "send", "--agent", "node1", "--wait", "--timeout", "100ms", receiver, "x")
		h.awaitHint(0, obstacle, "send --outbox "+receiver+" x")
		h.wantOutput(0, []string{obstacle}, "outbox", "ls", "--agent", "node1", "--node", receiver)
	}
	h.wantOutput(0, []string{unknown}, "outbox", "ls", "--agent", "node1", "--node", "node3")
	h.wantNoHint("has failed", "send --outbox node2 x")
	h.awaitHint(0, obstacle, "members")
	h.awaitHint(6, "others may exist", "broadcast --reliable --alive x")
}

func TestRevokeWithoutAConnectionToTheCluster(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2", "node3", "node4")
	h.secured("node1")
	h.wantOutput(0, []string{"no node has the list yet", "--agent", "ca/revoked.signed"}, "ca", "revoke", "node2")
	h.wantOutput(1, []string{"nothing to revoke"}, "ca", "revoke")
	if _, err := os.Stat(filepath.Join(h.dir, "node1", "revoked.signed")); err == nil {
		t.Error("an agent got the list without --agent")
	}

	h.must("ca", "init", "--dir", "other")
	h.wantOutput(8, []string{"node1 does not trust this CA"}, "ca", "revoke", "node:node2", "--ca", "other", "--agent", "node1")
	if r := h.do("ca", "revoke", "node3", "--agent", "nobody"); r.code == 0 || !strings.Contains(r.err, "no node has confirmed them") {
		t.Errorf("missing agent: got %+v, want an error that no node has confirmed", r)
	}
	h.runners = nil
	h.env = append(h.env, "PARLEY_AGENT=nobody") // as in a script that copies the file itself
	h.wantOutput(0, []string{"warning: ", "copy ca/revoked"}, "ca", "revoke", "node4")
}

func TestRevokeNeverLiftsARevocationSilently(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.secured("node1")
	h.forgetIssued()
	publish := []string{"ca", "revoke", "--agent", "node1", "--timeout", "1m"}
	h.must(append(publish, "a", "b")...)

	if err := os.Remove(filepath.Join(h.dir, "ca", "revoked")); err != nil {
		t.Fatal(err)
	}
	h.wantOutput(0, []string{"restoring node:a, node:b from", "3 revocations"}, append(publish, "c")...)
	h.identityFile("ca", "revoked", "")
	h.wantOutput(0, []string{"restoring node:a, node:b, node:c from"}, "ca", "revoke", "d")

	h.identityFile("ca", "revoked", "node:a\nnode:b\nnode:c\n")
	h.wantOutput(0, []string{"accepts node:d again"}, "ca", "revoke", "e")
	h.identityFile("ca", "revoked", "node:a\n")
	h.wantOutput(0, []string{"accepts node:b, node:c again", "2 revocations"}, append(publish, "f")...)
}

func TestMembersThatAreRevokedTogetherAreNotReady(t *testing.T) {
	h := newHost(t)
	one, _, _ := h.securedTrio()
	h.issued("node4")
	h.secured("node4", "--join", one.addr)
	h.awaitStatus("node2", "node4", "alive")
	h.awaitStatus("node3", "node4", "alive")
	h.must("ca", "revoke", "node3", "node4", "--agent", "node1", "--timeout", "1m")
	for _, name := range []string{"node3", "node4"} {
		eventually(t, name+" is not ready", func() bool {
			r := h.do("info", "--ready", "--agent", name)
			return r.code != 0 && strings.Contains(r.out+r.err, "this node is revoked, and at least half")
		})
	}
	h.must("info", "--ready", "--agent", "node1")
}
