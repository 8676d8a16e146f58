package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// record returns a signed record of a live member with the tag role=web.
func (w *testPKI) record(t testing.TB, name string, leaf pki.Leaf) *roster.Record {
	t.Helper()
	addr := testRecord(name, 1, 1, Alive).Addr
	md := wirefmt.Metadata{Name: name, Instance: 1, Epoch: 1, Tags: map[string]string{"role": "web"}}
	return roster.New(addr, signed(t, w.security(t, name, leaf), md, addr), md, nil)
}

// changeIdentity replaces a file of id and reloads it, without waiting for a node to enforce the change.
func changeIdentity(t testing.TB, id *identity.Identity, file, text string) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(id.Dir(), file), []byte(text), 0o600))
	_, err := id.Reload()
	must(t, err)
}

func TestCertificateIsVerifiedOnce(t *testing.T) {
	w := newPKI(t)
	id, r := w.security(t, "a", pki.Leaf{}).Identity, w.record(t, "b", pki.Leaf{})
	must(t, (certificates{id}).CertificateError(r))

	r.Seal = []byte("a second verification would fail")
	must(t, (certificates{id}).CertificateError(r))
	must(t, (certificates{id}).CertificateError(r.With(roster.Failed)))
}

func TestVerifiedCertificateIsRevokedAndExpiresImmediately(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		id, r := w.security(t, "a", pki.Leaf{}).Identity, w.record(t, "b", pki.Leaf{Lifetime: time.Minute})
		check := func(when string, want error) {
			t.Helper()
			if err := (certificates{id}).CertificateError(r); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", when, err, want)
			}
		}
		check("at first", nil)
		changeIdentity(t, id, pki.FileRevoked, "node:b\n")
		check("after the revocation", identity.ErrRevoked)
		changeIdentity(t, id, pki.FileRevoked, "# nobody\n")
		check("after the revocation was lifted", nil)
		time.Sleep(time.Minute - time.Nanosecond)
		check("just before the expiry", nil)
		time.Sleep(2 * time.Nanosecond)
		check("just after the expiry", identity.ErrExpired)
	})
}
