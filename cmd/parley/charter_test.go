//go:build integration && unix

package main

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
)

// defaultCADir is the directory in which "parley init" creates a host's CA.
const defaultCADir = ".state/parley/ca"

// vanishedTemporaries matches the output of a cp that missed only temporary files, such as ".trust.123".
var vanishedTemporaries = regexp.MustCompile(`^(cp: .*/\.[\w.-]+\.\d+\b.*: No such file or directory\n)+$`)

// copy copies a file or directory. It tolerates temporary files that a running agent renames during the copy.
func (h *host) copy(from, to string) {
	h.t.Helper()
	cp := exec.Command("cp", "-Rp", from, to)
	cp.Dir, cp.Env = h.dir, append(os.Environ(), "LC_ALL=C")
	if out, err := cp.CombinedOutput(); err != nil && !vanishedTemporaries.Match(out) {
		h.t.Fatalf("cp: %v\n%s", err, string(out))
	}
}

func TestRevokedNameAdmitsOnlyTheNewMachine(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	h.must("context", "add", "stolen", "--identity", "stolen", "--join", h.invitation("alice"))
	h.fails(1, []string{"did you mean alice"}, "ca", "revoke", "alcie")
	h.fails(8, []string{"cannot publish through host1"}, "ca", "revoke", "host1")
	h.wantOutput(0, []string{"alice is revoked at 1 of 1 node, and the gossip key is replaced"}, "ca", "revoke", "alice")
	h.must("context", "add", "new", "--join", h.invitation("alice"))
	h.must("send", "--context", "new", "host1", "hello")
	h.wantOutput(8, []string{"revoked"}, "send", "--context", "stolen", "host1", "hello")
	h.wantOutput(0, []string{"no issuer is left", "catch up before sending: alice"}, "ca", "issuer", "--dismiss", "host1")
	h.fails(1, []string{"parley ca issuer"}, "ca", "invite", "bob")
	h.must("ca", "issuer", "host1", "--context", "new")
	h.invitation("bob")
}

func TestPolicyIsPublishedByOneCommand(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	h.must("context", "add", "prod", "--join", h.invitation("--tag", "role=admin", "alice"))
	h.script("policy.txt", "nonsense\n")
	h.fails(1, []string{"line 1"}, "ca", "policy", "policy.txt")
	h.script("policy.txt", "node:bob * *\n"+openClaims)
	h.wantOutput(0, []string{"in effect at 1 of 1"}, "ca", "policy", "policy.txt")
	h.wantOutput(0, []string{"node:bob"}, "ca", "policy")
	h.wantOutput(8, []string{"policy"}, "send", "--context", "prod", "host1", "hello")
	h.script("policy.txt", "node:* * *\n")
	h.must("ca", "policy", "policy.txt", "--context", "prod") // no policy can lock out the CA
	h.must("send", "--context", "prod", "host1", "hello")
}

func TestCAWithoutANetwork(t *testing.T) {
	h := newHost(t)
	h.must("init", "--setup", "--identity", "host1", "--bind", "127.0.0.1:1", "--seed", "127.0.0.1:1", "host1", "host2")
	h.fails(1, []string{"whether it was used"}, "ca", "invite", "host2")
	h.wantOutput(2, []string{"no node has confirmed the change", "charter.signed"}, "ca", "revoke", "host2")
	var commands []*process
	for _, name := range []string{"a", "b", "c", "d"} { // concurrently
		commands = append(commands, h.start("", "ca", "invite", name))
	}
	for _, p := range commands {
		p.wantExit(2)
	}
	h.caLists("a .* invited", "b .* invited", "c .* invited", "d .* invited", "host2 .* revoked")
	h.copy(defaultCADir+"/charter.signed", "host1")
	one := h.runs("host1", "agent", "--identity", "host1")
	h.must("agent", "--setup", "--join", commands[0].out.String(), "--join", one.addr)
}

func TestReplaceTheCA(t *testing.T) {
	h := newHost(t)
	one, lines := h.initCluster("host1", "host2")
	h.must("ca", "issue", "byfiles")
	h.fails(1, []string{"lock out byfiles"}, "ca", "replace", "new", "--join", one.addr, "--identity", "byfiles")
	h.copy(defaultCADir, "stolen")
	h.wantOutput(0, []string{"replaced at 1 of 1", "now rejected: byfiles", "parley ca list"}, "ca", "replace", "new")
	h.wantOutput(0, []string{"already", "replaced at 1 of 1"}, "ca", "replace", "new")
	h.fails(8, []string{"has been replaced"}, "ca", "invite", "thief")
	h.fails(8, []string{"has been replaced"}, "ca", "invite", "--ca", "stolen", "thief")
	h.must("agent", "--setup", "--join", lines[0])
	h.must("agent", "--setup", "--join", h.invitation("--ca", "new", "byfiles"))
}

func TestAdoptARunningCluster(t *testing.T) {
	h := newHost(t)
	h.must("ca", "init")
	h.script("ca/policy", "node:node2 * *\n"+openClaims)
	h.must("ca", "issue", "node1", "node2", "away", "thief")
	h.must("ca", "revoke", "thief")
	h.copy("ca", "copy")
	h.caLists("away .* renewed by hand", "thief .* revoked")
	h.fails(2, []string{"nothing was changed"}, "ca", "adopt", "--issuer", "node1")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	h.fails(1, []string{"parley ca adopt"}, "ca", "invite", "alice")
	h.wantOutput(0, []string{"from now on: away, node1, node2;", "the policy of all live members", "at 2 of 2"}, "ca", "adopt", "--issuer", "node1,node2")
	h.caLists("node1 .* 30 days +alive, issuer", "away .* renews when it returns", "thief .* revoked")
	h.must("send", "-a", "node2", "node1", "hello")

	// The nodes' policy files must not block a wider policy, and the old revocation list must not block a new
	// machine.
	h.must("context", "add", "new", "--join", h.invitation("thief"))
	h.script("wider", "node:* * *\n")
	h.must("ca", "policy", "wider")
	h.must("send", "--context", "new", "node1", "hello")
	h.wantOutput(0, []string{"the gossip key is replaced"}, "ca", "revoke", "--ca", "copy", "-a", "node1", "away")
}

func TestAdoptionKeepsAPolicyThatDiffers(t *testing.T) {
	h := newHost(t)
	h.must("ca", "issue", "--init", "node1", "alice")
	h.script("ca/policy", "node:nobody * *\n")
	one := h.secured("node1")
	h.wantOutput(0, []string{"no policy was published", "node1", "without an --issuer"}, "ca", "adopt")
	h.must("send", "--join", one.addr, "--identity", "alice", "node1", "hello")
	h.caLists("node1 .* alive; renewed by hand")
}
