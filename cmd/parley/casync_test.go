//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/doctor"
)

// noAgent makes a "ca" command fail to reach the cluster.
const noAgent = "--agent=absent"

func (h *host) remove(path string) {
	h.t.Helper()
	if err := os.RemoveAll(filepath.Join(h.dir, path)); err != nil {
		h.t.Fatal(err)
	}
}

// runSuggested runs the last command that the standard error of r suggests and that starts with the given words.
func (h *host) runSuggested(r result, beginning string) result {
	h.t.Helper()
	start := strings.LastIndex(r.err, `"parley `+beginning)
	if start < 0 {
		h.t.Fatalf("no advice to run %q in: %s", beginning, r.err)
	}
	advice, _, _ := strings.Cut(r.err[start+len(`"parley `):], `"`)
	followed := h.do(strings.Fields(strings.ReplaceAll(advice, "'", ""))...)
	if followed.code != 0 {
		h.t.Fatalf("the advised command %q exits with %d: %s", advice, followed.code, followed.err)
	}
	return followed
}

func (h *host) wantContains(text string, words ...string) {
	h.t.Helper()
	for _, word := range words {
		if !strings.Contains(text, word) {
			h.t.Errorf("no %q in: %s", word, text)
		}
	}
}

func TestPendingChangesAreMarkedUntilSync(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.must("context", "add", "stolen", "--join", h.invitation("alice"))
	h.must("context", "add", "prod", "--join", h.invitation("admin"))
	h.script("policy.txt", "node:* * *\n")
	h.wantOutput(2, []string{"parley ca sync"}, "ca", "revoke", noAgent, "alice")
	h.wantOutput(2, []string{"parley ca sync"}, "ca", "policy", noAgent, "policy.txt")

	listed := h.do("ca", "list", "--join", one.addr)
	h.wantContains(listed.out, "revoked; NOT IN FORCE")
	h.wantContains(listed.err, "the policy, the revocation of alice")
	h.wantOutput(0, []string{`"parley ca sync --context prod"`}, "ca", "list", "--context", "prod")
	h.wantContains(h.must("ca", "list", "--json"), `"state":"revoked","pending":true`)
	h.wantContains(h.must("ca", "policy", "--json"), `"pending":true`)
	h.must("send", "--context", "stolen", "host1", "reading has published nothing")

	h.wantContains(h.runSuggested(listed, "ca sync").err, "the policy, the revocation of alice", "in effect at 1 of 1")
	h.wantOutput(8, []string{"revoked"}, "send", "--context", "stolen", "host1", "hello")
	if after := h.do("ca", "list"); after.err != "" || strings.Contains(after.out, "NOT IN FORCE") {
		t.Errorf("after the sync: got %s%s, want no pending changes", after.out, after.err)
	}
}

func TestSyncRestoresTheCAsCharter(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.invitation("alice")
	const signed = defaultCADir + "/charter.signed"
	h.script(signed, "damaged")
	damaged := h.do("ca", "list")
	h.remove(signed)
	h.runSuggested(damaged, "ca sync")
	h.script(signed, "")
	h.runSuggested(h.do("ca", "issue", "byfile"), "ca sync")

	// The CA now has the charter without its gossip key.
	h.must("ca", "issue", "byfile")
	h.secured("byfile", "--join", one.addr).stop()
	one.stop()
	h.wantOutput(0, []string{"alice", "only from the directory"}, "ca", "list")
}

func TestSyncRepairsAnAgentWithoutItsCharter(t *testing.T) {
	for _, via := range []string{"agent", "join"} {
		t.Run(via, func(t *testing.T) {
			h := newHost(t)
			h.runs("host1", "init", "--data-dir", "data", "host1").stop()
			h.remove("data/identity/trust")
			one := h.runs("host1", "agent", "--data-dir", "data")
			flag := map[string]string{"agent": "--agent=host1", "join": "--join=" + one.addr}[via]
			h.wantOutput(0, []string{"in effect at 1 of 1"}, "ca", "sync", flag)
			h.must("agent", "--setup", "--join", h.invitation("host2"))
		})
	}
}

func TestCAAuthenticatesItself(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.runs("laptop", "agent", "--leaf", "--join", h.invitation("laptop"))
	if err := os.Mkdir(filepath.Join(h.dir, "tmp"), 0o700); err != nil {
		t.Fatal(err)
	}
	h.env = append(h.env, "TMPDIR="+filepath.Join(h.dir, "tmp"))
	h.script("policy.txt", "node:nobody send nothing\nnode:host1 home *\n"+openClaims)
	h.wantOutput(0, []string{"in effect at 2 of 2"}, "ca", "policy", "--join", one.addr, "policy.txt")
	h.wantOutput(0, []string{"in effect at 2 of 2"}, "ca", "adopt", "--join", one.addr)
	if seen := h.must("ca", "list", "--join", one.addr) + h.must("members", "-a", "host1"); strings.Contains(seen, "parley-ca-") {
		t.Errorf("the temporary node is listed: %s", seen)
	}

	h.must("ca", "init", "--dir", "other")
	h.fails(8, []string{"another cluster", "--ca"}, "ca", "list", "--ca", "other", "--join", one.addr)
	h.must("ca", "init", "--dir", "namesake", "--cluster", filepath.Base(h.dir))
	h.fails(8, []string{"--ca"}, "ca", "list", "--ca", "namesake", "--join", one.addr)
	if f := h.awaitFinding("host1", "certificate_refused", "A command used a CA"); f.Result != doctor.Note {
		t.Errorf("got %+v, want a note instead of a fault", f)
	}

	h.copy(defaultCADir, "old")
	refusal := h.do("ca", "replace", "--join", one.addr, "new")
	h.must("context", "add", "admin", "--join", strings.TrimSpace(h.must("ca", "invite", "--join", one.addr, "admin")))
	h.wantContains(refusal.err, "--context")
	h.must("ca", "replace", "--context", "admin", "new")
	h.fails(8, []string{"replaced", "--ca"}, "ca", "revoke", "--ca", "old", "--join", one.addr, "laptop")
	h.wantOutput(0, []string{"laptop is revoked"}, "ca", "revoke", "--ca", "new", "--join", one.addr, "laptop")
	if left, _ := os.ReadDir(filepath.Join(h.dir, "tmp")); len(left) > 0 {
		t.Errorf("a temporary identity is left: %v", left)
	}
}

func TestCAAuthenticatesItselfWithoutACharter(t *testing.T) {
	h := newHost(t)
	h.must("ca", "issue", "--init", "node1", "thief")
	one := h.secured("node1")
	h.must("ca", "revoke", "--join", one.addr, "thief")
	h.wantOutput(0, []string{"from now on: node1;"}, "ca", "adopt", "--join", one.addr, "--issuer", "node1")
}
