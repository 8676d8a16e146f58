package charter

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

type idleOwner struct{ Owner }

func (idleOwner) Apply() {}

// durableFacts describes what a restart must preserve. Renewals of other nodes may be lost.
func durableFacts(h *Store) string {
	s := h.State()
	return fmt.Sprintf("charter %s, gossip key %.4x, %d nodes, certificate %x", s.Digest().Short(), s.GossipKey(), s.register.size, h.nodeCertBytes())
}

func isSignaled(changed <-chan struct{}) bool {
	select {
	case <-changed:
		return true
	default:
		return false
	}
}

// newStoreCluster returns a test cluster, and the application for its issuer's own certificate.
func newStoreCluster(t failer) (*testCluster, *NodeCert) {
	w := newTestCluster(t)
	return w, &NodeCert{Cluster: "shop", Name: "host", Key: KeyOf(w.host.Public()), Grant: w.editor.State().grantsNamed("host")[0]}
}

func TestRestartLosesNothingThatAnyProcessHasStored(t *testing.T) {
	root := t.TempDir()
	checkProperty(t, 12, func(t *rapid.T) {
		w, own := newStoreCluster(t)
		dir := must(os.MkdirTemp(root, ""))
		path := filepath.Join(dir, FileTrust)
		processes := []*Store{w.openStore(dir), w.openStore(dir)}
		must(processes[0].Merge(w.editor.State().MissingFrom(nil)))
		want := w.openStore(dir) // the reference store receives every change and keeps it only in memory
		check(want.Import(processes[0].Export()))
		want.files.paths = nil

		for step := range 8 {
			time.Sleep(Lifetime / 10)
			n := rapid.IntRange(0, 1).Draw(t, "process")
			h := processes[n]
			h.Reload(h.self)
			file, before, changed := must(os.Stat(path)), durableFacts(h), h.Changed()
			merge := func(b Bundle) {
				must(h.Merge(b))
				must(want.Merge(b))
			}
			action := drawFrom(t, "action", "enroll", "revoke", "secret", "renew", "restart", "damage")
			switch action {
			case "enroll":
				name := fmt.Sprint("node", step)
				application := apply(w.invite(name, false), name)
				merge(w.editor.State().MissingFrom(nil))
				must(want.Merge(entry(enroll(h, application))))
			case "revoke":
				check(w.editor.Revoke("thief"))
				merge(signed(w.editor).Public())
			case "secret":
				merge(w.editor.State().MissingFrom(nil))
			case "renew":
				p := enroll(h, own)
				merge(entry(p))
				check(h.Use(p))
				check(want.Use(p))
			case "restart":
				processes[n] = w.openStore(dir)
				processes[n].Reload(h.self)
			case "damage":
				check(drawFrom(t, "damage", os.Remove, func(path string) error { return os.Truncate(path, 10) })(path))
				h.Reload(h.self)
			}
			wantEqual(t, "the process after "+action, durableFacts(h), durableFacts(want))
			wantEqual(t, "a new process after "+action, durableFacts(w.openStore(dir)), durableFacts(want))
			isChanged := durableFacts(h) != before
			wantEqual(t, "notification after "+action, isSignaled(changed), isChanged)
			if !isChanged && action != "damage" {
				wantEqual(t, "the file is untouched after "+action, os.SameFile(file, must(os.Stat(path))), true)
			}
			unusable, unstored := h.Problems()
			wantEqual(t, "problems after "+action, append(unusable, unstored), []error{nil})
		}
	})
}

func TestOutdatedFileIsMergedAndRewritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, own := newStoreCluster(t)
		dir := t.TempDir()
		path, h := filepath.Join(dir, FileTrust), w.openStore(dir)
		application := apply(w.invite("alice", false), "alice")
		var backups [][]byte
		for _, change := range []func(){
			func() { must(h.Merge(w.editor.State().MissingFrom(nil).Public())) },
			func() { must(h.Merge(w.editor.State().MissingFrom(nil))) },
			func() { enroll(h, application) },
			func() { enroll(h, own) },
			func() { check(h.Use(enroll(h, own))) },
			func() {
				time.Sleep(Lifetime / 10)
				check(h.Use(enroll(h, own)))
			},
			func() { must(h.Merge(signed(w.editor))) },
		} {
			change()
			want, history := durableFacts(h), h.State().history
			for i, backup := range backups {
				check(os.WriteFile(path+".backup", backup, 0o600))
				check(os.Rename(path+".backup", path))
				h.Reload(h.self)
				restarted := w.openStore(dir)
				wantEqual(t, fmt.Sprintf("after restoring backup %d of %d", i, len(backups)), durableFacts(restarted), want)
				wantEqual(t, "history", restarted.State().history, history)
			}
			backups = append(backups, must(os.ReadFile(path)))
		}
	})
}

func TestEachKindOfFileChangeIsNoticed(t *testing.T) {
	write := func(path, text string, modified int64) {
		check(os.WriteFile(path, []byte(text), 0o600))
		check(os.Chtimes(path, time.Time{}, time.Unix(modified, 0)))
	}
	for name, change := range map[string]func(path string){
		"size":    func(path string) { write(path, "longer", 1) },
		"time":    func(path string) { write(path, "new", 2) },
		"removal": func(path string) { check(os.Remove(path)) },
		"replacement": func(path string) {
			write(path+".new", "new", 1)
			check(os.Rename(path+".new", path))
		},
	} {
		var files storeFiles
		files.init(t.TempDir())
		write(files.signed, "old", 1)
		got := []bool{files.hasChanged(files.signed), files.hasChanged(files.signed)}
		change(files.signed)
		got = append(got, files.hasChanged(files.signed), files.hasChanged(files.signed))
		wantEqual(t, name, got, []bool{true, false, true, false})
	}
}

func TestStoreUsesOnlyAValidCertificateOfItsOwn(t *testing.T) {
	w, own := newStoreCluster(t)
	h := w.openStore(t.TempDir())
	pattern := w.invite("*", false)
	must(h.Merge(w.editor.State().MissingFrom(nil)))
	valid := enroll(h, own)
	for name, p := range map[string]*NodeCert{
		"another name": enroll(h, pattern.Apply("other", own.Key)),
		"another key":  forge(*valid, w.host, func(p *NodeCert) { p.Key = KeyOf(newKey().Public()) }),
		"forged":       forge(*valid, newKey(), func(p *NodeCert) { p.issuer = valid.issuer }),
	} {
		if err := h.Use(p); err == nil || h.NodeCert() != nil {
			t.Errorf("%s: got %v, want an error and no certificate", name, err)
		}
		other := w.openStore(t.TempDir())
		check(other.Import(Stored{Bundle: h.State().MissingFrom(nil), NodeCert: p.Bytes()}.Encode()))
		wantEqual(t, name+" is taken from a file", other.NodeCert() != nil, name == "forged") // the node's own file is trusted
	}
	check(h.Use(valid))
	self := h.self
	self.Key = newKey()
	h.Reload(self)
	wantEqual(t, "certificate after a change of the key", h.NodeCert(), nil)
}

func TestCharterIsDroppedWithTheTrustInItsCA(t *testing.T) {
	w := newTestCluster(t)
	h := w.openStore(t.TempDir())
	must(h.Merge(signed(w.editor)))
	self, another := h.self, newAuthority().Certificate
	for _, anchors := range [][]*x509.Certificate{{another, w.authority.Certificate}, {another}, {w.authority.Certificate}} {
		restrictions := h.State().Restrictions()
		self.Anchors = anchors
		h.Reload(self)
		wantEqual(t, "has a charter", h.State().Exists(), anchors[len(anchors)-1] != another)
		wantEqual(t, "Restrictions has increased", h.State().Restrictions() > restrictions, true)
	}
}

func TestCopiedCharterIsVerifiedAndReportedOnce(t *testing.T) {
	w, dir := newTestCluster(t), t.TempDir()
	h := w.openStore(dir)
	genuine, _ := w.admit(w.invite("alice", false), "alice")
	forged := Stored{Bundle: signed(w.editor), Seeds: []string{"thief:7946"}}
	forged.NodeCerts = entry(forge(*genuine, newKey(), func(p *NodeCert) { p.issuer = genuine.issuer })).NodeCerts
	check(os.WriteFile(filepath.Join(dir, FileSigned), forged.Encode(), 0o600))
	h.Reload(h.self)

	wantEqual(t, "copied entries", jsonOf(h.TakeCopied()), jsonOf(w.editor.State().MissingFrom(nil)))
	wantEqual(t, "no copied entries the second time", h.TakeCopied().IsZero(), true)
	wantEqual(t, "seeds", h.Seeds(), nil)
	unusable, _ := h.Problems()
	wantEqual(t, "unusable files", len(unusable), 1)
}

func TestStoreKeepsItsSeedsAndIntroduction(t *testing.T) {
	w, own := newStoreCluster(t)
	dir, introduction := t.TempDir(), must(w.editor.Introduce(own.Grant))
	h := w.openStore(dir)
	wantEqual(t, "introduction of an ordinary node", h.Introduction().IsZero(), true)
	for _, stored := range []Stored{{Seeds: []string{"host:7946"}, Introduction: &introduction}, {Seeds: []string{"exec:reboot"}}, {}} {
		check(os.WriteFile(filepath.Join(dir, FileTrust), stored.Encode(), 0o600))
		h.Reload(h.self)
		must(h.Merge(signed(w.editor)))
		restarted := w.openStore(dir)
		wantEqual(t, "seeds", restarted.Seeds(), []string{"host:7946"})
		wantEqual(t, "introduction", restarted.Introduction().Editions, []SignedCharter{introduction})
	}
}

func TestRestoredSeedsSurviveARestart(t *testing.T) {
	w, dir := newTestCluster(t), t.TempDir()
	h := w.openStore(dir)
	must(h.Merge(signed(w.editor)))
	for _, seed := range []string{"first:7946", "second:7946"} {
		h.RestoreSeeds(Invitation{Seeds: []string{seed}})
		wantEqual(t, "seeds after a restart", w.openStore(dir).Seeds(), []string{"first:7946"})
	}
}

func TestStoreFallsBackToTheDataDirectory(t *testing.T) {
	w, data := newTestCluster(t), t.TempDir()
	unwritable := filepath.Join(t.TempDir(), "missing")
	h := w.openStore(unwritable)
	must(h.Merge(signed(w.editor)))
	for _, dir := range []string{"", data, data} {
		h.UseDataDir(dir)
		_, unstored := h.Problems()
		wantEqual(t, fmt.Sprintf("stored with the data directory %q", dir), unstored == nil, dir != "")
	}
	wantEqual(t, "files", len(h.files.paths), 2)
	restarted := w.openStore(unwritable)
	restarted.UseDataDir(data)
	wantEqual(t, "after a restart", durableFacts(restarted), durableFacts(h))
}

func TestImporterGetsNoSecretAndWritesNothing(t *testing.T) {
	w, own := newStoreCluster(t)
	dir := t.TempDir()
	exporter, importer := w.openStore(t.TempDir()), w.openStore(dir)
	wantEqual(t, "export without a charter", exporter.Export(), nil)
	wantEqual(t, "import of nothing", importer.Import(nil), nil)
	must(exporter.Merge(signed(w.editor)))
	check(exporter.Use(enroll(exporter, own)))

	check(importer.Import(exporter.Export()))
	wantEqual(t, "summary", importer.State().Summary(), exporter.State().Summary())
	wantEqual(t, "certificate", importer.nodeCertBytes(), exporter.nodeCertBytes())
	wantEqual(t, "lacks the gossip key", importer.State().LacksGossipKey(), true)
	wantEqual(t, "files", must(os.ReadDir(dir)), nil)
}

func TestMissingOrDamagedFileIsReadAsEmpty(t *testing.T) {
	dir := t.TempDir()
	wantEqual(t, "a missing file", must(ReadStored(dir)), Stored{})
	check(os.WriteFile(filepath.Join(dir, FileTrust), []byte(`{"seeds":["a"],"pass":1}`), 0o600))
	wantEqual(t, "a damaged file", must(ReadStored(dir)), Stored{})
	unreadable := t.TempDir()
	check(os.Mkdir(filepath.Join(unreadable, FileTrust), 0o700))
	if _, err := ReadStored(unreadable); err == nil {
		t.Error("a directory: got nil, want an error")
	}
}

func TestInvitationIsUsedOnlyOnceItsUseIsSaved(t *testing.T) {
	w, own := newStoreCluster(t)
	dir := filepath.Join(t.TempDir(), "identity")
	check(os.Mkdir(dir, 0o700))
	h := w.openStore(dir)
	single, pattern := w.invite("db1", false), w.invite("web-*", false)
	must(h.Merge(w.editor.State().MissingFrom(nil)))

	check(os.Rename(dir, dir+".away"))
	check(os.WriteFile(dir, nil, 0o600)) // makes every write fail, even for root
	refused := apply(single, "db1")
	if p, added, err := h.Issue(refused); err == nil || p != nil || len(added.NodeCerts) > 0 {
		t.Fatalf("without a disk: got a certificate=%v, %v; want only an error", p != nil, err)
	}
	wantEqual(t, "role after the refusal", must(h.State().Recognize(refused)), Applicant)
	enroll(h, own) // neither renewals nor patterns need the disk
	enroll(h, apply(pattern, "web-1"))

	check(os.Remove(dir))
	check(os.Rename(dir+".away", dir))
	enroll(h, apply(single, "db1"))
	_, unstored := h.Problems()
	wantEqual(t, "problem after the disk is back", unstored, nil)
	_, _, err := w.openStore(dir).Issue(refused)
	wantEqual(t, "another machine after a restart", err, ErrUsed)
}
