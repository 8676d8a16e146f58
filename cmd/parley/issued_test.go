//go:build integration && unix

package main

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/identity"
)

// forgetIssued deletes the CA's log of issued certificates, which older releases did not keep.
func (h *host) forgetIssued() {
	h.t.Helper()
	if err := os.Remove(filepath.Join(h.dir, "ca", "issued")); err != nil {
		h.t.Fatal(err)
	}
}

func (h *host) hasCertificate(dir, tags string, days int, key x509.PublicKeyAlgorithm) {
	h.t.Helper()
	id, err := identity.Load(filepath.Join(h.dir, dir))
	if err != nil {
		h.t.Fatal(err)
	}
	cert := id.Certificate()
	gotTags, gotDays := strings.Join(cert.Subject.OrganizationalUnit, ","), int(cert.NotAfter.Sub(cert.NotBefore)/(24*time.Hour))
	if gotTags != tags || gotDays != days || cert.PublicKeyAlgorithm != key {
		h.t.Errorf("%s has %q, %d days and %v; want %q, %d and %v", dir, gotTags, gotDays, cert.PublicKeyAlgorithm, tags, days, key)
	}
}

func TestRenewalKeepsTagsLifetimeAndKeyType(t *testing.T) {
	h := newHost(t)
	h.must("ca", "issue", "--init", "--tag", "role=db", "--days", "20", "--key-type", "p256", "node1")
	h.wantOutput(0, []string{"keeps its tags: role=db"}, "ca", "issue", "--out", "new", "node1", "node2")
	h.hasCertificate("new/node1", "role=db", 20, x509.ECDSA)
	h.hasCertificate("new/node2", "", 365, x509.Ed25519)

	h.forgetIssued()
	h.must("ca", "issue", "node1")
	h.hasCertificate("node1", "role=db", 20, x509.ECDSA)

	h.wantOutput(0, []string{"were role=db"}, "ca", "issue", "--tag", "none", "--days", "365", "--key-type", "ed25519", "node1")
	h.must("ca", "issue", "node1")
	h.hasCertificate("node1", "", 365, x509.Ed25519)
}

func TestRenewalDoesNotInheritTagsFromAnotherCA(t *testing.T) {
	h := newHost(t)
	h.must("ca", "issue", "--init", "--ca", "other", "--tag", "role=admin", "node1")
	if err := os.Remove(filepath.Join(h.dir, "node1", "ca.crt")); err != nil {
		t.Fatal(err)
	}
	h.wantOutput(0, []string{"role=admin from another CA"}, "ca", "issue", "--init", "node1")
	h.hasCertificate("node1", "", 365, x509.Ed25519)
}

func TestIssueWarnsOfTheCAsExpiry(t *testing.T) {
	h := newHost(t)
	h.must("ca", "init", "--days", "5")
	for range 2 {
		h.wantOutput(0, []string{"the CA expires on"}, "ca", "issue", "node1")
	}
}

func TestRevokeRejectsAMistypedName(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "laptop")
	for _, typo := range []string{"labtop", "Laptop"} {
		h.wantOutput(1, []string{"nothing was revoked", "did you mean laptop?", "node:" + typo}, "ca", "revoke", "node1", typo)
	}
	if _, err := os.Stat(filepath.Join(h.dir, "ca", "revoked")); err == nil {
		t.Error("the list was written")
	}
	h.must("ca", "revoke", "node:labtop")
	h.forgetIssued()
	h.wantOutput(0, []string{"an incomplete log"}, "ca", "revoke", "absent")
}

func TestReplacementAdmitsOnlyTheNewMachine(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "laptop")
	h.must("ca", "issue", "--out", "renewed", "laptop")
	one := h.secured("node1")
	h.identityFile("ca", "revoked", "node:laptop\n")
	h.wantOutput(1, []string{"parley ca revoke laptop"}, "ca", "issue", "laptop")
	h.must("ca", "revoke", "laptop", "--agent", "node1", "--timeout", "1m")
	h.wantOutput(1, []string{`delete the line "node:laptop"`}, "ca", "issue", "laptop")

	list, err := os.ReadFile(filepath.Join(h.dir, "ca", "revoked"))
	if err != nil {
		t.Fatal(err)
	}
	h.identityFile("ca", "revoked", strings.Replace(string(list), "node:laptop\n", "", 1))
	h.must("ca", "revoke", "--agent", "node1", "--timeout", "1m")
	h.must("ca", "issue", "--out", "new", "laptop")
	h.must("members", "--join", one.addr, "--identity", "new/laptop", "--timeout", "1m")
	for _, stolen := range []string{"laptop", "renewed/laptop"} {
		h.wantOutput(8, []string{"revoked"}, "members", "--join", one.addr, "--identity", stolen, "--timeout", "1m")
	}
}

func TestIncompleteRecordAdvisesAnotherName(t *testing.T) {
	h := newHost(t)
	h.issued("laptop")
	h.forgetIssued()
	h.must("ca", "issue", "laptop")
	h.must("ca", "revoke", "laptop")
	if r := h.do("ca", "issue", "laptop"); r.code != 1 || !strings.Contains(r.err, "another name") || strings.Contains(r.err, "delete") {
		t.Errorf("got %+v, want exit code 1 and advice to use another name instead of deleting a line", r)
	}
}
