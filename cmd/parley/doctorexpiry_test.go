//go:build integration && unix

package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func (h *host) authority(dir string) *pki.Authority {
	h.t.Helper()
	authority, err := pki.OpenAuthority(filepath.Join(h.dir, dir), "")
	if err != nil {
		h.t.Fatal(err)
	}
	return authority
}

// editor returns an editor for the charter of the default CA. Nothing that it signs is stored.
func (h *host) editor() *charter.Editor {
	h.t.Helper()
	editor := charter.NewEditor(h.authority(defaultCADir).Signer())
	stored, err := os.ReadFile(filepath.Join(h.dir, defaultCADir, charter.FileSigned))
	if err := errors.Join(err, editor.Merge(stored)); err != nil {
		h.t.Fatal(err)
	}
	return editor
}

// shortenCertificate replaces the certificate of an identity by one that is in the last third of its lifetime.
func (h *host) shortenCertificate(ca, name string) {
	h.t.Helper()
	leaf := pki.Leaf{Lifetime: 25 * time.Minute} // its validity starts an hour ago
	if _, err := h.authority(ca).Issue(filepath.Join(h.dir, name), name, leaf); err != nil {
		h.t.Fatal(err)
	}
}

func TestAdviceForAnExpiringCertificate(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2", "node3")
	h.shortenCertificate("ca", "node2")
	h.shortenCertificate("ca", "node3")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	h.secured("node3", "--join", one.addr).stop()

	running := h.awaitFinding("node1", "certificate_expiry", "node2 expires in")
	stopped := h.awaitFinding("node1", "certificate_expiry", "node3, which is not running, expires in")
	h.runAdvice(running)
	h.must("reload", "--agent", "node2")
	h.runAdvice(stopped)
	h.secured("node3", "--join", one.addr)
	h.awaitResolved("node1", running)
}

func TestAdviceForAnExpiringCertificateAmongInvitedNodes(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("node1")
	h.must("ca", "issue", "node2")
	h.shortenCertificate(defaultCADir, "node2")
	h.secured("node2", "--join", one.addr)
	f := h.awaitFinding("node1", "certificate_expiry", "node2 expires in")
	h.runAdvice(f)
	h.awaitResolved("node1", f)
}

func TestAdviceForAnExpiringCAAmongInvitedNodes(t *testing.T) {
	h := newHost(t)
	h.must("ca", "init", "--days", "5")
	one, _ := h.initCluster("node1")
	h.must("ca", "issue", "node2")
	h.secured("node2", "--join", one.addr)
	f := h.awaitFinding("node1", "authority_expiry", "node2")
	h.runAdvice(f)
	h.awaitResolved("node1", f)
}

func TestAdviceForAnExpiringCA(t *testing.T) {
	h := newHost(t)
	h.must("ca", "init", "--days", "5")
	h.must("ca", "issue", "node1")
	h.secured("node1")
	f := h.awaitFinding("node1", "authority_expiry", "node1")
	h.runAdvice(f, "NAME", h.authority("ca").Cluster(), "DIRECTORY", "newca")
	h.must("ca", "issue", "--ca", "newca", "--out", "new", "node1")
	h.bash("cat newca/ca.crt >>node1/ca.crt && cp new/node1/node.* node1").wantExit(0)
	h.must("reload")
	h.awaitResolved("node1", f)
}

func TestAdviceForAnOverdueRenewal(t *testing.T) {
	h := newHost(t)
	h.runs("node1", "init", "node1", "--identity", "node1")
	h.invited("node2", h.invitation("node2"))
	h.must("ca", "issuer", "--dismiss", "node1")

	// Doubling the lifetime in the charter makes the current certificates look a month old.
	editor := h.editor()
	editor.SetLifetime(60 * 24 * time.Hour)
	signed, err := editor.Sign()
	if err != nil {
		t.Fatal(err)
	}
	h.identityFile("node1", charter.FileSigned, string(signed))
	h.must("reload", "--agent", "node1")

	f := h.awaitFinding("node1", "certificate_expiry", "node2 is overdue")
	h.runAdvice(f, "NAME", "node1")
	h.awaitResolved("node1", f)
}

func TestAdviceForACertificateOfAnotherCA(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.must("ca", "issue", "--init", "--ca", "otherca", "node2")
	one := h.secured("node1")
	foreign := h.agentNotReady("node2", "--identity", "node2", "--retry-join", one.addr)
	f := h.awaitFinding("node1", "certificate_refused", "")
	foreign.stop()
	h.remove("node2")
	h.runAdvice(f, "NAME", "node2")
	h.secured("node2", "--join", one.addr)
	h.awaitResolved("node1", f)
}
