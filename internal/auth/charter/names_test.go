package charter

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func inviteAt(d *Editor, name string) (Invitation, Bundle) {
	i := must(d.Invite(Terms{Name: name, Until: time.Now().Add(time.Hour)}))
	return i, signed(d)
}

func apply(i Invitation, name string) *NodeCert { return i.Apply(name, KeyOf(newKey().Public())) }

func conditionOf(s *State, name string) Condition {
	for _, e := range s.List(time.Now()) {
		if e.Name == name {
			return e.Condition
		}
	}
	return ""
}

func TestUnusedInvitationEvictsNobody(t *testing.T) {
	for _, first := range []string{"db1", "db*"} {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTestCluster(t)
				outdated := w.copy()
				holder, _ := w.admit(w.invite(first, false), "db1")
				time.Sleep(time.Minute)
				_, later := inviteAt(outdated, "db1")

				// The holder stays valid whether or not the register contains it.
				s := w.node(w.editor.State().MissingFrom(nil), later)
				for _, s := range []*State{s, merged(s, entry(holder))} {
					w.expect(s, holder, nil)
					if _, err := s.Issue(holder, w.host, time.Now()); err != nil {
						t.Errorf("the holder cannot renew: %v", err)
					}
				}
			})
		})
	}
}

func TestIssuerRefusesANameThatIsHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t)
		outdated := w.copy()
		holder, _ := w.admit(w.invite("db1", false), "db1")
		time.Sleep(time.Minute)
		second, later := inviteAt(outdated, "db1")
		s := w.node(w.editor.State().MissingFrom(nil), later, entry(holder))
		if _, err := s.Issue(apply(second, "db1"), w.host, time.Now()); err != ErrAdmitted {
			t.Errorf("the second invitation: got %v, want ErrAdmitted", err)
		}
		if got := conditionOf(s, "db1"); got != Admitted {
			t.Errorf("db1 is listed as %s, want admitted", got)
		}
		check(outdated.Merge(s.MissingFrom(nil).Encode()))
		if _, err := outdated.Invite(Terms{Name: "db1"}); err != ErrAdmitted {
			t.Errorf("a third invitation: got %v, want ErrAdmitted", err)
		}
	})
}

func TestLaterInvitationWinsOnceItIsUsed(t *testing.T) {
	for _, first := range []string{"db1", "db*"} {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTestCluster(t)
				outdated := w.copy()
				earlier, _ := w.admit(w.invite(first, false), "db1")
				time.Sleep(time.Minute)
				second, fork := inviteAt(outdated, "db1")
				later := must(outdated.State().Issue(apply(second, "db1"), w.host, time.Now()))

				before := w.node(w.editor.State().MissingFrom(nil), fork, entry(earlier))
				w.expect(before, later, nil)
				after := merged(before, entry(later))
				if after.Restrictions() == before.Restrictions() {
					t.Error("the connections of the earlier node are not checked again")
				}
				// A CLI command, which fetches only the essential entries, must reach the same result.
				for _, s := range []*State{after, w.node(after.Essentials(nil))} {
					w.expect(s, earlier, ErrSuperseded)
					w.expect(s, later, nil)
				}
			})
		})
	}
}

func TestSupersededNodeLosesTheGossipKey(t *testing.T) {
	w := newTestCluster(t)
	earlier, _ := w.admit(w.invite("db1", false), "db1") // the CA issues the next invitation without knowing of this admission
	later, _ := w.admit(w.invite("db1", false), "db1")
	before := w.editor.State().GossipKey()
	check(w.editor.Merge(Bundle{NodeCerts: [][]byte{earlier.Bytes(), later.Bytes()}}.Encode()))
	signed(w.editor)
	if bytes.Equal(before, w.editor.State().GossipKey()) {
		t.Error("the gossip key was not replaced")
	}
}

func TestWithdrawalBlocksOnlyNewNodes(t *testing.T) {
	w := newTestCluster(t)
	pattern, other, single, used := w.invite("w-*", false), w.invite("w-*", false), w.invite("bob", false), w.invite("alice", false)
	worker, _ := w.admit(pattern, "w-1")
	alice, _ := w.admit(used, "alice")
	check(w.editor.Merge(entry(alice).Encode()))
	before := signed(w.editor)
	check(errors.Join(w.editor.Withdraw(pattern.Grant()), w.editor.Withdraw(single.Grant())))
	if err := w.editor.Withdraw(used.Grant()); err != ErrAdmitted {
		t.Errorf("withdrawing a used invitation: got %v, want ErrAdmitted", err)
	}

	s := w.node(signed(w.editor), before)
	if s.Forked() || conditionOf(s, "bob") != Withdrawn {
		t.Errorf("got forked=%v and %+v, want no fork and bob withdrawn", s.Forked(), s.List(time.Now()))
	}
	for presented, want := range map[*NodeCert]error{worker: nil, apply(other, "w-2"): nil, apply(pattern, "w-2"): ErrWithdrawn, apply(single, "bob"): ErrWithdrawn} {
		if _, err := s.Issue(presented, w.host, time.Now()); err != want {
			t.Errorf("%s: got %v, want %v", presented.Name, err, want)
		}
	}
	if g := s.Charter().Grants[pattern.Grant()]; g.Closed {
		t.Error("the pattern is closed, which would reject the nodes that it has admitted")
	}
}

// SECURITY.md documents this limitation.
func TestStolenIssuerHonoursAWithdrawnPatternUntilItIsRevoked(t *testing.T) {
	w := newTestCluster(t)
	pattern, single := w.invite("w-*", false), w.invite("bob", false)
	check(errors.Join(w.editor.Withdraw(pattern.Grant()), w.editor.Withdraw(single.Grant())))
	s := w.node(signed(w.editor))
	withTags := func(p *NodeCert) { p.Tags = []string{"role=guest"} }
	worker := forge(*apply(pattern, "w-1"), w.host, withTags)
	w.expect(s, worker, nil)
	w.expect(s, forge(*apply(single, "bob"), w.host, withTags), ErrWithdrawn)
	check(w.editor.Revoke("w-*"))
	w.expect(merged(s, signed(w.editor)), worker, ErrRevoked)
}

func TestInvitationOlderThanTheIssuersIsNotClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t)
		forgotten, _ := w.admit(w.invite("laptop", false), "laptop")
		time.Sleep(2 * closeAfter)
		w.editor.CloseUnused(time.Now()) // the issuer has just been restored
		w.expect(w.node(signed(w.editor)), forgotten, nil)
	})
}

func TestIntroductionHasOnlyOneGrant(t *testing.T) {
	w := newTestCluster(t)
	w.invite("private", false)
	key := newKey()
	request := must(w.editor.Admit("rebuilt", KeyOf(key.Public()), nil))
	check(w.editor.SetIssuer("rebuilt", true))
	whole := signed(w.editor)
	introduction := Bundle{Editions: []SignedCharter{must(w.editor.Introduce(request.Grant))}}

	s := w.node(introduction)
	w.expect(s, must(w.editor.State().Issue(request, key, time.Now())), nil)
	if entries := s.List(time.Now()); len(entries) != 1 {
		t.Errorf("the introduction reveals %+v, want only one entry", entries)
	}
	for _, s := range []*State{w.node(introduction, whole), w.node(whole, introduction)} {
		if s.Forked() || s.LacksGossipKey() {
			t.Error("the charter does not replace the introduction")
		}
	}
}

// Two copies of the CA each invite an issuer named "b", and the first "b" admits a node before it learns of the second.
// Nodes must agree on the register whichever entry they receive first.
func TestRegisterDoesNotDependOnOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t)
		outdated := w.copy()
		first, firstKey := w.admit(w.invite("b", true), "b")
		time.Sleep(time.Minute)
		i, fork := inviteAt(outdated, "b")
		second := must(outdated.State().Issue(apply(i, "b"), w.host, time.Now()))
		time.Sleep(time.Minute)
		laptop := w.invite("laptop", false)
		base := w.node(w.editor.State().MissingFrom(nil), fork, entry(first))
		admitted := must(base.Issue(apply(laptop, "laptop"), firstKey, time.Now()))
		w.expect(base, admitted, nil)

		one, two := merged(base, entry(admitted), entry(second)), merged(base, entry(second), entry(admitted))
		one, two = merged(one, two.MissingFrom(nil)), merged(two, one.MissingFrom(nil))
		if !bytes.Equal(one.Summary(), two.Summary()) {
			_, err := one.Check(admitted)
			_, again := two.Issue(apply(laptop, "laptop"), w.host, time.Now())
			t.Errorf("after a full exchange, laptop is %s at one node and %s at the other; its certificate: %v; a second use of its invitation: %v",
				conditionOf(one, "laptop"), conditionOf(two, "laptop"), err, again)
		}
	})
}

func TestProofIsVerifiedAgainUnderOtherKeys(t *testing.T) {
	w := newTestCluster(t)
	p, _ := w.admit(w.invite("web-*", false), "web-1")
	s := w.editor.State()
	proof, _, err := s.CheckProof(ProofOf(p))
	check(err)

	other := *s
	other.charter = mergeCharters(s.charter)
	g := other.charter.Grants[p.Grant]
	g.Invitation = ed25519.PublicKey(KeyOf(newKey().Public()))
	other.charter.Grants[p.Grant] = g
	if _, _, err := other.CheckProof(proof); err != ErrForged {
		t.Errorf("with another invitation key: got %v, want ErrForged", err)
	}
	forged := forge(*p, newKey(), func(forged *NodeCert) { forged.issuer = p.issuer })
	if _, _, err := s.CheckProof(ProofOf(forged)); err != ErrForged {
		t.Errorf("with a forged signature: got %v, want ErrForged", err)
	}
}
