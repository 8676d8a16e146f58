package charter

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestExcludedMachineLosesTheGossipKey(t *testing.T) {
	for name, decide := range map[string]func(*testCluster, Invitation){
		"its name is contested": func(w *testCluster, i Invitation) {
			one, _ := w.admit(i, i.Name)
			two, _ := w.admit(i, i.Name)
			check(w.editor.Merge(Bundle{NodeCerts: [][]byte{one.Bytes(), two.Bytes()}}.Encode()))
			signed(w.editor)
		},
		"its invitation is replaced": func(w *testCluster, i Invitation) { w.invite(i.Name, false) },
	} {
		w := newTestCluster(t)
		i := w.invite("alice", false)
		before := w.editor.State().GossipKey()
		decide(w, i)
		after := w.editor.State().GossipKey()
		if bytes.Equal(before, after) {
			t.Errorf("%s: the gossip key was not replaced", name)
		}
		if w.invite("bob", false); !bytes.Equal(after, w.editor.State().GossipKey()) {
			t.Errorf("%s: a later change replaced the gossip key again", name)
		}
	}
}

func TestFloodOfCertificatesIsNotVerified(t *testing.T) {
	const flood = 100
	w := newTestCluster(t)
	i := w.invite("alice", false)
	alice, _ := w.admit(i, "alice")
	second, _ := w.admit(i, "alice")
	check(w.editor.Merge(entry(alice).Encode()))
	check(w.editor.Revoke("host"))
	s := w.node(signed(w.editor))

	var renewals Bundle
	for later := range uint32(flood) {
		renewals.NodeCerts = append(renewals.NodeCerts, forge(*alice, w.host, func(p *NodeCert) { p.until += later }).Bytes())
	}
	if _, added, _ := s.Merge(renewals); len(added.NodeCerts) != 1 {
		t.Errorf("%d renewals of one node were verified and forwarded, want 1", len(added.NodeCerts))
	}

	// A used invitation can sign any number of keys, so Merge must skip them unverified. Verifying this bad signature
	// would return an error.
	spent := forge(*second, w.host, func(p *NodeCert) { p.admission = alice.admission })
	if next, _, err := s.Merge(Bundle{NodeCerts: slices.Repeat([][]byte{spent.Bytes()}, flood)}); next != s || err != nil {
		t.Errorf("certificates that cannot count were verified: %v", err)
	}
}

// This test and the following ones record limitations that SECURITY.md documents.

func TestUnreportedUseOfAnInvitationLocksOutItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t)
		listed, _ := w.admit(w.invite("listed", false), "listed")
		check(w.editor.Merge(entry(listed).Encode()))
		hidden, _ := w.admit(w.invite("hidden", false), "hidden")
		s := w.node(signed(w.editor), entry(hidden))
		time.Sleep(2 * closeAfter)
		w.editor.CloseUnused(time.Time{})
		s = merged(s, signed(w.editor))
		w.expect(s, listed, nil)
		w.expect(s, hidden, ErrExpired)
	})
}

func TestCAWithAFastClockDelaysRevocation(t *testing.T) {
	w := newTestCluster(t)
	apart := w.copy()
	w.editor.draft.Stamp = Stamp(time.Now().Add(Lifetime).UnixMilli())
	alice, _ := w.admit(w.invite("alice", false), "alice")
	check(w.editor.Revoke("host"))
	check(apart.Revoke("alice"))
	s := w.node(signed(w.editor), signed(apart))
	until, err := s.Check(forge(*alice, w.host, func(p *NodeCert) { p.until += 1e9 }))
	if err != nil || (time.Until(until)-2*Lifetime).Abs() > time.Hour {
		t.Errorf("got a certificate until %v, %v; want about twice Lifetime", until, err)
	}
	check(apart.Merge(s.MissingFrom(nil).Encode()))
	check(apart.Revoke("alice"))
	w.expect(merged(s, signed(apart)), alice, ErrRevoked)
}

func TestSuccessorInheritsAThiefsDecisions(t *testing.T) {
	w := newTestCluster(t)
	thief, backDoor := w.copy(), newAuthority().Certificate
	thief.Trust(backDoor)
	check(w.editor.Merge(must(thief.Sign())))
	check(w.editor.HandOver(newAuthority()))
	if trusted, _ := w.node(signed(w.editor)).Authorities(nil); !slices.ContainsFunc(trusted, backDoor.Equal) {
		t.Error("the thief's CA is no longer trusted; update SECURITY.md")
	}
}
