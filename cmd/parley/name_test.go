//go:build integration && unix

package main

import (
	"path/filepath"
	"testing"
)

// refusedForItsName runs an agent whose name is in use, and expects exit code 10 with the given advice.
func (h *host) refusedForItsName(advice string, args ...string) {
	h.t.Helper()
	p := h.start("", append(args, "--bind", "127.0.0.1:0", "--socket", filepath.Join(h.dir, "second.sock"))...)
	if code := p.wait(); code != 10 {
		h.t.Fatalf("got exit code %d, %s; want 10", code, p.errOut.String())
	}
	h.wantContains(p.errOut.String(), advice)
}

func TestSecondAgentWithANameExits(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1")
	first := h.agent("twin", "--join", one.addr)
	for _, flag := range []string{"--join", "--retry-join"} {
		h.refusedForItsName("rename one of the two nodes", "agent", "--name", "twin", flag, one.addr)
	}
	h.must("send", "--agent", "node1", "twin", "which one?")
	first.awaitStdout("which one?")

	first.stop()
	second := h.agent("twin", "--join", one.addr)
	h.must("send", "--agent", "node1", "--wait", "twin", "and now?")
	second.awaitStdout("and now?")
}

func TestAgentOnAClonedDiskExits(t *testing.T) {
	h := newHost(t)
	h.initCluster("node1")
	invitation := h.invitation("web1")
	h.invited("web1", invitation)
	h.copy("web1", "clone")
	h.refusedForItsName("parley ca invite NEW-NAME", "agent", "--data-dir", "clone", "--join", invitation)

	h.remove("clone")
	h.invited("clone", h.invitation("web2"))
	h.must("send", "--agent", "web2", "--wait", "web1", "hello")
}

func TestSecondMachineWithAHostNameExits(t *testing.T) {
	h := newHost(t)
	h.initCluster("node1")
	invitation := h.invitationFile("worker-*")
	h.invited("first", invitation, "--name", "worker-1")
	h.refusedForItsName("--name NEW-NAME", "agent", "--data-dir", "second", "--join", invitation, "--name", "worker-1")

	h.remove("second")
	h.invited("second", invitation, "--name", "worker-2")
	h.must("send", "--agent", "worker-2", "--wait", "worker-1", "hello")
}

func TestAgentWithACopiedCertificateExits(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "web1")
	one := h.secured("node1")
	h.secured("web1", "--join", one.addr)
	h.copy("web1", "clone")
	h.refusedForItsName("parley ca issue NEW-NAME", "agent", "--identity", "clone", "--join", one.addr)
	h.must("send", "--agent", "node1", "web1", "hello")
}
