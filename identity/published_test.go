package identity

import (
	"bytes"
	"crypto"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

func signed(t testing.TB, a *pki.Authority, text string, earlier ...[]byte) []byte {
	t.Helper()
	list, err := a.SignRevoked([]byte(text), earlier...)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// wantRejected checks that, of the nodes b and c, id treats exactly those in want as revoked.
func wantRejected(t *testing.T, id *Identity, want ...string) {
	t.Helper()
	var got []string
	for _, name := range []string{"b", "c"} {
		if _, err := friend.Of(id).Known(name + " 1"); errors.Is(err, ErrRevoked) {
			got = append(got, name)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got revoked nodes %v, want %v", got, want)
	}
}

func putFile(t *testing.T, dir, name string, b []byte) {
	t.Helper()
	if err := fsutil.WriteFile(filepath.Join(dir, name), 0o644, b); err != nil {
		t.Fatal(err)
	}
}

func mustReload(t *testing.T, id *Identity) (changed bool) {
	t.Helper()
	changed, err := id.Reload()
	if err != nil {
		t.Fatal(err)
	}
	return changed
}

func TestPublishedListIsNeverRolledBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock is frozen, so both lists are signed at the same instant
		a, dirs := issueNodes(t, "shop", "a")
		id := load(t, dirs["a"])
		first := signed(t, a, "\ufeff# lost\r\nnode:b\r\n")
		second := signed(t, a, "node:c", first)
		news := id.Changed()
		for i, step := range []struct {
			list    []byte
			changes bool
			want    string
		}{{first, true, "b"}, {first, false, "b"}, {second, true, "c"}, {first, false, "c"}, {nil, false, "c"}} {
			if changed, err := friend.Of(id).AcceptPublished(step.list); changed != step.changes || err != nil {
				t.Errorf("step %d: AcceptPublished = %v, %v; want %v, nil", i, changed, err, step.changes)
			}
			wantRejected(t, id, step.want)
		}
		<-news
		putFile(t, dirs["a"], pki.FilePublished, first)
		if mustReload(t, id) || !pki.HasPublished(friend.Of(id).Published(), second) || pki.HasPublished(friend.Of(id).Published(), first) {
			t.Error("a file with an older list replaced the newer list")
		}
		if got := a.Revoked(friend.Of(id).Published()); !slices.Equal(got, []string{"node:c"}) {
			t.Errorf("got entries %q, want node:c", got)
		}
	})
}

func TestPublishedListCannotBeForged(t *testing.T) {
	for _, kind := range []pki.KeyType{pki.Ed25519, pki.P256} {
		a, err := pki.NewAuthority("shop", pki.AuthorityConfig{Key: kind})
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		if _, err := a.Issue(dir, "a", pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		id := load(t, dir)
		stranger, _ := issueNodes(t, "shop")
		member := *a
		member.Key = id.current.Load().chain.PrivateKey.(crypto.Signer)
		ofOtherCluster, _ := issueNodes(t, "other")
		*ofOtherCluster.Certificate(), ofOtherCluster.Key = *a.Certificate(), a.Key
		for _, forger := range []*pki.Authority{stranger, &member, ofOtherCluster} {
			if changed, err := friend.Of(id).AcceptPublished(signed(t, forger, "node:b")); changed || !errors.Is(err, pki.ErrNotSigned) {
				t.Errorf("%s: AcceptPublished = %v, %v; want false and ErrNotSigned", kind, changed, err)
			}
		}
		genuine := signed(t, a, "node:b")
		raw := pki.Blocks(genuine, "PARLEY REVOCATION LIST")[0]
		for i := range raw {
			altered := bytes.Clone(raw)
			altered[i] ^= 1
			if changed, err := friend.Of(id).AcceptPublished(pki.EncodePEM("PARLEY REVOCATION LIST", altered)); changed || err == nil {
				t.Fatalf("%s: a list with byte %d modified was accepted", kind, i)
			}
		}
		if _, err := friend.Of(id).AcceptPublished(genuine); err != nil {
			t.Error(err)
		}
		wantRejected(t, id, "b")
	}
}

func TestFileAndPublishedListsAreMerged(t *testing.T) {
	a, dirs := issueNodes(t, "shop", "a", "b", "c")
	putFile(t, dirs["a"], pki.FileRevoked, []byte("node:c\n"))
	list := bytes.ReplaceAll(signed(t, a, "node:b"), []byte("\n"), []byte("\r\n"))
	putFile(t, dirs["a"], pki.FilePublished, append([]byte("\ufeff"), list...))
	both := load(t, dirs["a"])
	wantRejected(t, both, "b", "c")

	putFile(t, dirs["b"], pki.FilePublished, signed(t, a, "node:c\nnode:b")) // b must still load, although the list revokes b
	entries, digest := load(t, dirs["b"]).Revocations()
	if _, want := both.Revocations(); entries != 2 || digest != want {
		t.Errorf("got %d entries with digest %s, want 2 with digest %s", entries, digest, want)
	}

	putFile(t, dirs["c"], pki.FilePublished, []byte("node:b\n"))
	if w := load(t, dirs["c"]).Warnings(); len(w) != 1 || !strings.Contains(w[0].String(), "revoked.signed cannot be used") {
		t.Errorf("unsigned file: got warnings %v, want one that it cannot be used", w)
	}
}

func TestEachCAHasSeparateList(t *testing.T) {
	old, _ := issueNodes(t, "shop")
	next, dirs := issueNodes(t, "shop", "a")
	trusted, err := os.ReadFile(filepath.Join(dirs["a"], pki.FileAuthority))
	if err != nil {
		t.Fatal(err)
	}
	putFile(t, dirs["a"], pki.FileAuthority, append(pki.EncodePEM(pki.PEMCertificate, old.Certificate().Raw), trusted...))
	id := load(t, dirs["a"])
	if _, err := friend.Of(id).AcceptPublished(append(signed(t, old, "node:b"), signed(t, next, "node:c")...)); err != nil {
		t.Fatal(err)
	}
	wantRejected(t, id, "b", "c")
	putFile(t, dirs["a"], pki.FilePublished, friend.Of(id).Published())
	putFile(t, dirs["a"], pki.FileAuthority, trusted)
	mustReload(t, id)
	wantRejected(t, id, "c")
	if w := id.Warnings(); len(w) > 0 {
		t.Error(w)
	}
}
