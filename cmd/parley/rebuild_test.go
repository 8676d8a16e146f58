//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestFirstMachineIsRebuiltThroughAnotherServer(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_PROFILE=local")
	one, lines := h.initCluster("host1", "--data-dir=lost", "host2", "host3")
	h.copy(defaultCADir, "backup") // this backup predates the other nodes' joins
	two := h.runs("host2", "agent", "--join", lines[0])
	h.must("agent", "--setup", "--join", lines[1])
	h.must("context", "add", "old", "--join", two.addr, "--identity", "lost/identity")

	rebuild := []string{"init", "--ca", "backup", "--data-dir", "new", "host1", "host2", "host3"}
	h.fails(1, []string{`"--join HOST"`, `"parley ca revoke --ca backup host1"`}, rebuild...)
	rebuild = append(rebuild, "--join", two.addr)
	h.fails(8, []string{"a node with that name is running"}, rebuild...)

	one.kill()
	rebuilt := h.runs("rebuilt", rebuild...)
	rebuilt.awaitStderr("its old identity is revoked")
	h.must("send", "-a", "host1", "--wait", "host2", "hello")
	h.wantOutput(8, []string{"revoked"}, "send", "--context", "old", "host2", "hello")
	h.caLists("host1 .* alive, issuer", "host2 .* alive, issuer")
	if said := rebuilt.Err() + rebuilt.out.String(); strings.Contains(said, "parley1+") || strings.Contains(said, "ca invite --issuer") {
		t.Errorf("the nodes that have joined are invited again: %s", said)
	}
}

func TestInitDoesNotCreateAClusterNextToItsSeed(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	setup := []string{"init", "--setup", "--bind", "127.0.0.1:1", "--data-dir", "new", "--join", one.addr, "host2"}
	h.must("ca", "init", "--dir", "unrelated")
	h.fails(8, []string{"the CA in unrelated"}, append(setup, "--ca", "unrelated")...)
	h.fails(8, []string{"no CA in missing"}, append(setup, "--ca", "missing", "--cluster", "other")...)
	r := h.do(append(setup, "--ca", "missing")...)
	h.check(r, 8, []string{"no CA in missing", defaultCADir})
	for _, path := range []string{"missing", "new", "unrelated/charter.signed"} {
		if _, err := os.Stat(filepath.Join(h.dir, path)); err == nil {
			t.Errorf("%s was created", path)
		}
	}

	h.must(append(setup, strings.Fields(quotedCommand(t, r.err, "--ca"))...)...)
	h.runs("host2", "agent", "--data-dir", "new").awaitStderr("joined: 2 nodes")
}

// All servers may share one list of seeds, so no seed is running when the first server starts.
func TestInitCreatesAClusterIfNoSeedAnswers(t *testing.T) {
	h := newHost(t)
	h.wantOutput(0, []string{"warning: no --join seed", "is the identity of host1"}, "init", "--setup", "--bind", "127.0.0.1:1", "--join", "127.0.0.1:1", "host1")
}

func TestInitWarnsOfAnIdentityFromAnotherCA(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_CLUSTER=") // so that an identity may be of any cluster
	one, _ := h.initCluster("host1")
	for _, cluster := range []string{"default", "other"} {
		setup := []string{"init", "--setup", "--bind", "127.0.0.1:1", "--data-dir", cluster, "host-" + cluster}
		mistake := append(setup, "--ca", cluster+".ca")
		if cluster != "default" {
			mistake = append(mistake, "--cluster", cluster)
		}
		h.must(mistake...)
		setup = append(setup, "--join", one.addr)
		h.wantOutput(0, []string{"belongs to a different cluster", "delete " + cluster + "/identity"}, setup...)
		h.remove(cluster + "/identity")
		h.must(setup...)
		h.runs(cluster, "agent", "--data-dir", cluster)
		h.must("send", "-a", "host-"+cluster, "--wait", "host1", "hello")
	}
}

func TestRebuiltServerKeepsItsTags(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.must("agent", "--setup", "--data-dir", "lost", "--join", h.invitation("--tag", "role=db", "db1"))
	h.wantOutput(0, []string{"with the tags role=db"}, "init", "--setup", "--bind", "127.0.0.1:1", "--retry-join", one.addr, "--data-dir", "new", "db1")
	h.runs("db1", "agent", "--data-dir", "new").awaitStderr("joined: 2 nodes")
	h.caLists("db1 +role=db .* alive, issuer")
}

func TestOnlyServerIsRebuiltFromAnOldBackup(t *testing.T) {
	h := newHost(t)
	one, lines := h.initCluster("host1", "laptop")
	h.copy(defaultCADir, "backup")
	h.must("agent", "--setup", "--join", lines[0])
	h.runs("late", "agent", "--leaf", "--join", h.invitation("late"))
	h.must("ca", "revoke", "node:stolen")
	one.kill()
	h.remove(defaultCADir)
	h.copy("backup", defaultCADir)

	rebuild := []string{"init", "--data-dir", "new", "host1", "laptop", "late"}
	h.wantContains(h.do(rebuild...).err, `"parley ca revoke host1"`)
	h.wantOutput(2, []string{`"parley init host1"`}, "ca", "revoke", "-a", "host1", "host1")
	rebuilt := h.runs("rebuilt", rebuild...)
	if said := rebuilt.Err() + rebuilt.out.String(); strings.Contains(said, "parley1+") || strings.Contains(said, "has not joined") {
		t.Errorf("init treats the outdated backup as the cluster's current state: %s", said)
	}
	rebuilt.awaitStderr("has no record of late; if that is a new machine")
	homeless := h.awaitFinding("late", "leaf_homes", "has no home")
	h.wantContains(homeless.Do, "parley join HOST:PORT")
	h.must("join", "-a", "late", rebuilt.addr)
	h.must("send", "-a", "late", "--wait", "host1", "hello")
	diverged := h.awaitFinding("host1", "charter", "Two copies")
	h.must(argsOf(quotedCommand(t, rebuilt.Err(), "parley ca sync"))...)
	h.awaitResolved("host1", diverged)
	h.caLists("host1 .* alive, issuer", "late .* alive", "stolen .* revoked$")
}

func TestInitGivesARestoredServerTheCAsChanges(t *testing.T) {
	h := newHost(t)
	start := []string{"init", "--data-dir", "data", "host1"}
	one := h.runs("host1", start...)
	h.must("context", "add", "stolen", "--identity", "stolen", "--join", h.invitation("alice"))
	h.copy("data/identity", "backup")
	h.must("ca", "revoke", "alice")
	one.stop()
	h.remove("data/identity")
	h.copy("backup", "data/identity")

	one = h.runs("host1", start...)
	one.awaitStderr("the revocation of alice")
	h.wantOutput(8, []string{"revoked"}, "send", "--join", one.addr, "--identity", "stolen", "host1", "hello")
	one.stop()

	// A revoked server is not started with the new gossip key, and the warning leads to a new identity.
	h.wantOutput(2, nil, "ca", "revoke", "host1")
	setup := append(start, "--setup", "--bind", "127.0.0.1:1")
	h.wantOutput(0, []string{"has revoked this identity", "delete data/identity"}, setup...)
	h.remove("data/identity")
	h.wantOutput(0, []string{"has a new identity"}, setup...)

	h.remove(defaultCADir)
	if r := h.do(setup...); r.code != 0 || strings.Contains(r.err, "warning") {
		t.Errorf("without the CA: got exit code %d, %s; want 0 and no warning", r.code, r.err)
	}
}

func TestCADoesNotTrustARevokedHost(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_PROFILE=local")
	one, lines := h.initCluster("host1", "stolen")
	stolen := h.runs("stolen", "agent", "--join", lines[0])
	stolen.suspend()
	h.must("ca", "revoke", "--agent", "host1", "stolen")
	stolen.signal(syscall.SIGCONT)
	h.awaitStatus("stolen", "host1", "failed")

	refusal := []string{"only stolen, which the CA has revoked"}
	h.wantOutput(8, refusal, "ca", "list", "--join", stolen.addr)
	h.wantOutput(8, refusal, "init", "--setup", "--data-dir", "new", "--join", stolen.addr, "host1")
	h.shows(`host1 .* alive, issuer`, "ca", "list", "--join", one.addr)
}
