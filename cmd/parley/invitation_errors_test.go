//go:build integration && unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestRevokedAgentReportsItAndIsNotReady(t *testing.T) {
	h := newHost(t)
	_, lines := h.initCluster("host1", "host2")
	two := h.runs("host2", "agent", "--join", lines[0], "--monitor", "127.0.0.1:0", "--profile", "local")
	h.wantOutput(0, []string{"parley ca invite --issuer host2"}, "ca", "revoke", "host2")
	const revoked = "reports that this node is revoked"
	two.awaitStderr(revoked)
	two.monitored("GET /readyz", 503, revoked)
	h.fails(1, []string{revoked}, "info", "--ready", "-a", "host2")
	two.stop()

	two.process = h.start("", "agent", "--join", lines[0], "--bind", "127.0.0.1:0")
	two.awaitStderr(revoked)
	h.wantOutput(2, []string{revoked}, "send", "-a", "host2", "--timeout", "1s", "host1", "hello")
	two.stop()
	h.runs("host2", "agent", "--join", h.invitation("host2")).awaitStderr("joined: 2 nodes")
}

func TestDamagedInvitedIdentitySuggestsAFix(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	invitation := h.invitationFile("worker-*")
	for _, file := range []string{"node.crt", "node.key"} {
		data := "without-" + file
		h.must("agent", "--setup", "--data-dir", data, "--join", invitation)
		if err := os.Truncate(filepath.Join(h.dir, data, "identity", file), 0); err != nil {
			t.Fatal(err)
		}
		h.fails(8, []string{"parley ca invite"}, "agent", "--setup", "--data-dir", data, "--join", invitation)
		h.fails(8, []string{"parley ca invite"}, "agent", "--check", "--data-dir", data)
	}
	if err := os.Remove(filepath.Join(h.dir, "without-node.key", "identity", "node.key")); err != nil {
		t.Fatal(err)
	}
	h.fails(8, []string{"parley ca invite"}, "agent", "--setup", "--data-dir", "without-node.key", "--join", invitation)
	h.fails(1, []string{"--data-dir"}, "agent", "--join", "file:deleted")
	h.must("agent", "--setup", "--data-dir", "intact", "--join", invitation)
	h.runs("intact", "agent", "--join", "file:deleted", "--data-dir", "intact").awaitStderr("joined: 2 nodes")
}

func TestSetupSuggestsRetryJoinForAnExtraSeed(t *testing.T) {
	h := newHost(t)
	one, lines := h.initCluster("host1", "host2")
	h.wantOutput(0, []string{"--retry-join " + one.addr}, "agent", "--setup", "--join", lines[0], "--join", one.addr)
}

func TestInitSucceedsOnceAFullDiskHasSpace(t *testing.T) {
	h := newHost(t)
	const pages = 16
	for free := range 4 {
		disk := fmt.Sprint("disk", free)
		h.smallDisk(filepath.Join(h.dir, disk), fmt.Sprint(pages*os.Getpagesize()))
		h.script(disk+"/filler", string(make([]byte, (pages-free)*os.Getpagesize())))
		initArgs := []string{"init", "--setup", "--bind", "127.0.0.1", "--ca", disk + "/ca", "--data-dir", disk + ".data", "host1"}
		h.fails(1, []string{"no space"}, initArgs...)
		h.script(disk+"/filler", "")
		h.must(initArgs...)
		h.must("agent", "--check", "--key-file", disk+"/ca/gossip.key")
	}
}
