package charter

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// issuerOfFleet returns an issuer's store, the path of its FileTrust file, and an application for each invited device.
func issuerOfFleet(t *testing.T, devices int) (w *testCluster, store *Store, path string, applications []*NodeCert) {
	w, dir := newTestCluster(t), t.TempDir()
	applications = w.inviteFleet(devices)
	store = w.openStore(dir)
	must(store.Merge(w.editor.State().MissingFrom(nil)))
	return w, store, filepath.Join(dir, FileTrust), applications
}

func enroll(store *Store, application *NodeCert) *NodeCert {
	cert, _, err := store.Issue(application)
	return must(cert, err)
}

// expectStored checks the number of registered nodes that a restarted process would load.
func (w *testCluster) expectStored(path string, registered int) {
	w.t.Helper()
	stored := must(ReadStored(filepath.Dir(path)))
	if size := w.node(stored.Bundle).register.size; size != registered {
		w.t.Errorf("the files have %d nodes, want %d", size, registered)
	}
}

func TestEnrollmentsRarelyRewriteTheCharter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, store, path, applications := issuerOfFleet(t, maxRecent+10)
		rewrites := 0
		for n, a := range applications {
			before := must(os.Stat(path))
			enroll(store, a)
			if must(os.Stat(path)).Size() != before.Size() {
				rewrites++
			}
			if n == 0 || n >= maxRecent-1 {
				if size := w.openStore(filepath.Dir(path)).State().register.size; size != n+1 {
					t.Fatalf("after %d enrollments, a restarted issuer knows %d", n+1, size)
				}
			}
		}
		if rewrites != 1 {
			t.Errorf("%d enrollments rewrote the file %d times, want once", len(applications), rewrites)
		}

		time.Sleep(settleTime)
		store.Reload(store.self)
		if _, err := os.Stat(path + recentSuffix); err == nil {
			t.Error("the file of recent certificates was not merged and removed")
		}
		w.expectStored(path, len(applications))
	})
}

func TestRecentCertificatesKeepTheirFormat(t *testing.T) {
	_, store, path, applications := issuerOfFleet(t, smallCharter)
	cert := enroll(store, applications[0])
	if text := must(os.ReadFile(path + recentSuffix)); !bytes.Equal(text, entry(cert).Encode()) {
		t.Errorf("the file has %s, want the certificate's bundle", text)
	}
}

func TestDamagedRecentCertificatesAreRewritten(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"deleted":             func(path string) error { return os.Remove(path + recentSuffix) },
		"truncated":           func(path string) error { return os.Truncate(path+recentSuffix, 20) },
		"without the charter": os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			w, store, path, applications := issuerOfFleet(t, smallCharter)
			enroll(store, applications[0])
			check(damage(path))
			store.Reload(store.self)
			w.expectStored(path, 1)
		})
	}
}

func TestProcessesShareTheRecentCertificates(t *testing.T) {
	w, one, path, applications := issuerOfFleet(t, smallCharter)
	two := w.openStore(filepath.Dir(path))
	for n, store := range []*Store{one, two, one, two} {
		enroll(store, applications[n])
		w.expectStored(path, n+1)
	}
	check(w.editor.Revoke("device-00100"))
	must(one.Merge(signed(w.editor)))
	w.expectStored(path, 4)
	enroll(two, applications[4])
	w.expectStored(path, 5)
	if w.openStore(filepath.Dir(path)).State().Digest() != w.editor.State().Digest() {
		t.Error("the revocation is not stored")
	}
}

func TestEnrollmentLeavesTheEarlierStateAlone(t *testing.T) {
	w := newTestCluster(t)
	certs := w.issueAll(w.inviteFleet(smallCharter)).NodeCerts
	half := len(certs) / 2
	before := merged(w.editor.State(), Bundle{NodeCerts: certs[:half]})
	after := merged(before, Bundle{NodeCerts: certs[half:]})
	if got := len(before.MissingFrom(nil).NodeCerts); got != half {
		t.Errorf("the earlier state has %d certificates, want %d", got, half)
	}
	if before.essentials != after.essentials {
		t.Error("ordinary enrollments make the node search the register for essential entries again")
	}

	issuer, _ := w.admit(w.invite("issuer", true), "issuer")
	before = merged(after, signed(w.editor))
	if before.EssentialsDigest() == merged(before, entry(issuer)).EssentialsDigest() {
		t.Error("the entry of a new issuer is not essential")
	}
}
