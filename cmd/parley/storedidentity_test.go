//go:build integration && unix

package main

import (
	"regexp"
	"strings"
	"testing"
)

// quotedCommand returns the first command in double quotes that starts with prefix.
func quotedCommand(t *testing.T, text, prefix string) string {
	t.Helper()
	match := regexp.MustCompile(`"(` + regexp.QuoteMeta(prefix) + `[^"]*)"`).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no command that starts with %q in: %s", prefix, text)
	}
	return match[1]
}

func TestAgentWithoutItsInvitationPointsToItsIdentity(t *testing.T) {
	h := newHost(t)
	one, invitations := h.initCluster("node1", "node2")
	h.runs("node2", "agent", "--join", invitations[0]).stop()
	const prefix = "parley agent --identity"

	unsecured := h.agent("node2")
	unsecured.awaitStderr(prefix)
	start := quotedCommand(t, unsecured.Err(), prefix)
	unsecured.stop()

	for _, flags := range []string{"--name node2 --join " + one.addr, "--name node2 --join file:deleted", "--name node2 --bind 0.0.0.0:0"} {
		r := h.do(strings.Fields("agent --bind 127.0.0.1:0 " + flags)...)
		_, failure, _ := strings.Cut(r.err, "parley: ")
		if r.code == 0 || !strings.Contains(failure, start) {
			t.Errorf("with %s: exit code %d, and the error does not advise %q: %s", flags, r.code, start, r.err)
		}
	}
	unnamed := h.runs("unnamed", "agent")
	unnamed.awaitStderr(start)
	unnamed.stop()
	if other := h.agent("node3"); strings.Contains(other.Err(), prefix) {
		t.Errorf("an agent with another name suggests the identity: %s", other.Err())
	}

	h.runs("node2", strings.Fields(start)[1:]...)
	h.must("send", "--agent", "node2", "--wait", "node1", "hello")
}

func TestContextsForTwoClustersWithTheSameNames(t *testing.T) {
	h := newHost(t)
	invitations := make(map[string]string)
	for _, cluster := range []string{"prod", "stage"} {
		h.runs(cluster+"1", "init", "--ca", cluster, cluster+"1")
		invitations[cluster] = h.invitation("--ca", cluster, "--agent", cluster+"1", "alice")
		h.must("context", "add", cluster, "--join", invitations[cluster])
	}
	// A used invitation works only with the identity that used it.
	h.must("context", "add", "stage", "--force", "--join", invitations["stage"])
	for cluster := range invitations {
		h.must("send", "--context", cluster, cluster+"1", "hello")
	}
	h.runs("alice", "agent", "--join", invitations["stage"])
	h.must("send", "--agent", "alice", "--wait", "stage1", "hello")
}
