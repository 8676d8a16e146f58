package identity

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

func TestCertificateThatOutlivesItsCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, err := pki.NewAuthority("shop", pki.AuthorityConfig{Lifetime: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		dir, end := t.TempDir(), a.Certificate().NotAfter
		a.Certificate().NotAfter = end.Add(pki.LeafLifetime) // imitates a third-party PKI, which may issue certificates that outlive the CA
		if _, err := a.Issue(dir, "node1", pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		id, err := Load(dir)
		if err != nil {
			t.Fatal(err)
		}
		if got := friend.Of(id).Charter.CAExpiry(); !got.Equal(end) {
			t.Errorf("got CA expiry %v, want %v", got, end)
		}
		time.Sleep(2 * time.Hour)
		if _, err := Load(dir); !errors.Is(err, charter.ErrCAExpired) {
			t.Errorf("Load after the CA expired: got %v, want ErrCAExpired", err)
		}
	})
}
