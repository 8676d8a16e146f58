package charter

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestStolenIssuerAdmitsNobody(t *testing.T) {
	w := newTestCluster(t)
	alice, aliceKey := w.admit(w.invite("alice", false), "alice")
	worker, _ := w.admit(w.invite("w-*", false), "w-1")
	unused, thief := w.invite("bob", false), KeyOf(newKey().Public())
	s := w.editor.State()
	for _, p := range []*NodeCert{alice, worker} {
		w.expect(s, forge(*p, w.host, func(*NodeCert) {}), nil)
		w.expect(s, forge(*p, aliceKey, func(*NodeCert) {}), ErrUnknownIssuer)
		w.expect(s, forge(*p, aliceKey, func(p *NodeCert) { p.issuer = alice.issuer }), ErrForged)
		for _, change := range []func(*NodeCert){
			func(p *NodeCert) { p.Key = thief },
			func(p *NodeCert) { p.Name = "w-2" },
			func(p *NodeCert) { p.Tags = []string{"role=admin"} },
			func(p *NodeCert) { p.Tags = nil },
			func(p *NodeCert) { p.admission = nil },
			func(p *NodeCert) { p.Name, p.Grant = "bob", unused.Grant() },
			func(p *NodeCert) { p.Name, p.Grant, p.Tags = "host", s.grantsNamed("host")[0], nil },
			func(p *NodeCert) { p.Key, p.Grant, p.Tags = KeyOf(w.host.Public()), s.grantsNamed("host")[0], nil },
		} {
			forged := forge(*p, w.host, change)
			w.expect(s, forged, ErrForged)
			if role, _ := s.Recognize(forged); merged(s, entry(forged)) != s || role == Member {
				t.Errorf("%+v is registered or recognized", forged)
			}
		}
	}
	w.expect(s, unused.Apply("bob", thief), ErrUnknownIssuer)

	asAuthority := w.copy()
	asAuthority.authority.Key = w.host
	if _, err := asAuthority.Sign(); err != ErrNotSigned {
		t.Errorf("a charter signed by an issuer: got %v, want ErrNotSigned", err)
	}
}

func TestRevocationDoesNotDependOnTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // simulated time stands still, so all steps happen in the same millisecond
		w := newTestCluster(t)
		stolen, _ := w.admit(w.invite("laptop", false), "laptop")
		unaware := w.editor.State()
		check(w.editor.Revoke("laptop"))
		replacement, _ := w.admit(w.invite("laptop", false), "laptop")
		renewed := must(unaware.Issue(stolen, w.host, time.Now().Add(Lifetime)))
		s := w.editor.State()
		w.expect(s, renewed, ErrRevoked)
		w.expect(s, replacement, nil)
		if !s.Revokes("laptop", renewed.Serial()) || s.Revokes("laptop", replacement.Serial()) || !s.Revokes("laptop", "4f2a") {
			t.Error("Revokes and Check disagree about a certificate")
		}
	})
}

func TestRevokedIssuerCannotExtendOrAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t)
		spent, unused := w.invite("alice", false), w.invite("bob", false)
		alice, _ := w.admit(spent, "alice")
		time.Sleep(2 * closeAfter)
		check(w.editor.Merge(entry(alice).Encode()))
		check(w.editor.Revoke("host"))
		w.editor.CloseUnused(time.Time{})
		later := w.invite("carol", false)
		s := w.editor.State()

		until := must(s.Check(forge(*alice, w.host, func(p *NodeCert) { p.until += 1e9 })))
		if time.Until(until) > Lifetime+time.Second || !s.RenewAt(alice).IsZero() {
			t.Errorf("its certificates last until %v and are renewed at %v, want at most Lifetime and no renewal", until, s.RenewAt(alice))
		}
		for want, i := range map[error]Invitation{ErrUsed: spent, ErrExpired: unused, ErrUnknownIssuer: later} {
			w.expect(s, forge(*i.Apply(i.Name, KeyOf(newKey().Public())), w.host, func(p *NodeCert) { p.Tags = alice.Tags }), want)
		}
	})
}

func TestForksNeedBothSecrets(t *testing.T) {
	w := newTestCluster(t)
	other := w.copy()
	check(w.editor.Revoke("x"))
	check(other.Revoke("y"))
	one, two := signed(w.editor), signed(other)
	key := w.node(one, two).GossipKey()
	for _, revoked := range []*State{w.node(one), w.node(two), w.node(one, two.Public()), w.node(two, one.Public())} {
		if bytes.Equal(revoked.GossipKey(), key) {
			t.Error("one side's secret gives the key")
		}
	}
	if s := w.node(one.Public(), Bundle{Secrets: two.Secrets}); !s.LacksGossipKey() || len(s.secrets) > 0 {
		t.Error("a secret was kept without its edition")
	}
	check(other.Merge(one.Public().Encode()))
	if s := w.node(one, two, signed(other)); s.Forked() || s.GossipKey() == nil || bytes.Equal(s.GossipKey(), w.node(two).GossipKey()) {
		t.Error("the edition that merges the forks has no new key")
	}
}

func TestFirstHandoverWins(t *testing.T) {
	w := newTestCluster(t)
	thief, racer := w.copy(), w.copy()
	check(w.editor.HandOver(newAuthority()))
	check(thief.HandOver(newAuthority()))
	check(racer.Revoke("host"))
	s := w.node(signed(w.editor))
	for _, d := range []*Editor{thief, racer} {
		if next, _, err := s.Merge(signed(d)); next != s || err != ErrReplaced {
			t.Errorf("got %v, want ErrReplaced", err)
		}
	}
	if err := racer.Merge(s.MissingFrom(nil).Encode()); !errors.Is(err, ErrReplaced) {
		t.Errorf("a copy of the old CA: got %v, want ErrReplaced", err)
	}
}

func TestRenewalIsASmallChange(t *testing.T) {
	const nodes = 200
	w := newTestCluster(t)
	var invitations []Invitation
	for i := range nodes {
		invitations = append(invitations, must(w.editor.Invite(Terms{Name: fmt.Sprint("node", i), Until: time.Now().Add(time.Hour)})))
	}
	s := w.node(signed(w.editor))
	var p *NodeCert
	for _, i := range invitations {
		p, _ = w.admit(i, i.Name)
		s = merged(s, entry(p))
	}
	next := merged(s, entry(must(s.Issue(p, w.host, time.Now().Add(Lifetime/10)))))
	diff := next.MissingFrom(s.Summary())
	if len(diff.Editions) > 0 || len(diff.NodeCerts) > nodes/8 || next.Restrictions() != s.Restrictions() || len(next.Essentials(nil).NodeCerts) > 0 {
		t.Errorf("the renewal needs %d editions and %d certificates, or invalidates the caches; want a small change", len(diff.Editions), len(diff.NodeCerts))
	}
	if next == s || !bytes.Equal(merged(s, diff).Summary(), next.Summary()) {
		t.Error("the difference lacks the renewal")
	}
	if again := must(s.Issue(p, w.host, time.Now().Add(time.Minute))); merged(s, entry(again)) != s {
		t.Error("an immediate second renewal changed the register")
	}
}
