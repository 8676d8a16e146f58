package trust

import (
	"crypto/x509"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

func TestCertificateIsRenewedInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnrollment(t, "web")
		node := loaded(t, must(e.open(t, t.TempDir(), "")).Dir())
		node.peers, node.cfg.Grace = []*stub{e.seed.node}, time.Second
		first := node.id.Certificate()
		go node.runRenewals()

		time.Sleep(charter.Lifetime / 25)
		if !node.id.Certificate().Equal(first) {
			t.Error("the certificate was renewed before it was due")
		}
		time.Sleep(charter.Lifetime / 10)
		synctest.Wait()
		if stored := loaded(t, node.id.Dir()).id.Certificate(); !stored.NotAfter.After(first.NotAfter) {
			t.Errorf("no renewed certificate was stored: %+v", node.Status())
		}
	})
}

func TestFailedRenewalIsReportedUntilAnIssuerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnrollment(t, "web")
		node := loaded(t, must(e.open(t, t.TempDir(), "")).Dir())
		time.Sleep(charter.Lifetime / 2)
		err := node.renew(t.Context())
		if s := node.Status(); err == nil || s.RenewalErr == nil || !s.Overdue {
			t.Errorf("without an issuer: got %v, %+v; want an overdue renewal", err, s)
		}

		time.Sleep(charter.Lifetime)
		if node.Invalid() == nil {
			t.Fatal("the certificate has not expired")
		}
		node.peers = []*stub{e.seed.node}
		check(run(node).Greet(t.Context(), must(e.seed.Resolve(t.Context(), ""))[0], func() {}))
		if s := node.Status(); node.Invalid() != nil || s.RenewalErr != nil || s.Overdue {
			t.Errorf("after rejoining: got %v, %+v; want a valid certificate", node.Invalid(), s)
		}
	})
}

func TestExpiredCertificateLoadsOnlyIfItRenewsAutomatically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manual := t.TempDir()
		must(must(pki.NewAuthority("shop", pki.AuthorityConfig{})).Issue(manual, "web", pki.Leaf{Lifetime: time.Hour}))
		_, all := issuers(t, "web")
		time.Sleep(2 * charter.Lifetime)
		for dir, renews := range map[string]bool{manual: false, all[0].id.Dir(): true} {
			_, openErr := Open(t.Context(), Source{Dir: dir})
			_, loadErr := LoadExported(dir, nil)
			if (openErr == nil) != renews || (loadErr == nil) != renews {
				t.Errorf("renews = %v: the agent gets %v, and a command %v", renews, openErr, loadErr)
			}
		}
	})
}

func TestCachedCertificateFollowsTheCharter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnrollment(t, "web-*")
		server, cert := e.seed.node, must(e.open(t, t.TempDir(), "web-1")).Certificate()
		check(friend.Of(server.id).Remember(cert.Raw))

		// Use allocations to detect a cache miss: parsing the certificate allocates far more than applying the
		// charter's rules.
		const rounds = 20
		var stats [2]runtime.MemStats
		var allocations uint64
		for range rounds {
			publish(e.ca, server)
			runtime.ReadMemStats(&stats[0])
			check(friend.Of(server.id).Remember(cert.Raw))
			runtime.ReadMemStats(&stats[1])
			allocations += stats[1].Mallocs - stats[0].Mallocs
		}
		parsing := testing.AllocsPerRun(rounds, func() { must(x509.ParseCertificate(cert.Raw)) })
		if float64(allocations)/rounds >= parsing {
			t.Errorf("a check after an edition allocates %d times, and parsing %v times", allocations/rounds, parsing)
		}

		check(e.ca.Revoke("web-1"))
		publish(e.ca, server)
		if err := friend.Of(server.id).Remember(cert.Raw); !errors.Is(err, identity.ErrRevoked) {
			t.Errorf("after the revocation: got %v, want ErrRevoked", err)
		}
	})
}
