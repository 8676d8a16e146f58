package charter

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"
)

// enrolledFleet returns a cluster with a large charter, whose CA has just learned that all devices have enrolled. It
// also returns the invitation and certificate of the device whose key the CA will add to the charter last.
func enrolledFleet(t *testing.T) (*testCluster, Invitation, *NodeCert) {
	w := newTestCluster(t)
	applications := w.inviteFleet(smallCharter)
	last := w.invite("last", false)
	cert, _ := w.admit(last, "last")
	register := w.issueAll(applications)
	register.NodeCerts = append(register.NodeCerts, cert.Bytes())
	check(w.editor.Merge(register.Encode()))
	return w, last, cert
}

func TestChangeAfterAMassEnrollmentIsSmall(t *testing.T) {
	for name, decide := range map[string]func(*testCluster){
		"revocation": func(w *testCluster) { check(w.editor.Revoke("device-00007")) },
		"invitation": func(w *testCluster) { must(w.editor.Invite(Terms{Name: "new"})) },
	} {
		w, _, _ := enrolledFleet(t)
		before, backlog := w.editor.State(), w.editor.KeyBacklog()
		decide(w)
		must(w.editor.Sign())
		update := w.editor.State().Essentials(nil)
		update.Editions, update.Delta = nil, w.editor.State().DeltaFrom(before.Digest())
		if size := len(update.Encode()); size > 4000 {
			t.Errorf("the %s costs a leaf %d bytes, want at most 4000", name, size)
		}
		if w.editor.KeyBacklog() >= backlog {
			t.Errorf("the %s lists no key", name)
		}
	}
}

func TestInvitationWithAnUnlistedKeyStaysUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, invitation, cert := enrolledFleet(t)
		stored := must(w.editor.Sign())
		second := invitation.Apply("last", KeyOf(newKey().Public()))
		if _, err := w.node(must(ParseBundle(stored))).Issue(second, w.host, time.Now()); err != ErrUsed {
			t.Errorf("a second use at an issuer that has only the CA's file: got %v, want ErrUsed", err)
		}

		time.Sleep(2 * closeAfter)
		later := NewEditor(w.authority)
		check(later.Merge(stored))
		if _, err := later.Invite(Terms{Name: "last"}); err != ErrAdmitted {
			t.Errorf("a second invitation: got %v, want ErrAdmitted", err)
		}
		later.CloseUnused(time.Time{})
		w.expect(w.node(Bundle{Editions: signed(later).Editions}), cert, nil)
	})
}

func TestDecisionsThatNeedAllKeys(t *testing.T) {
	for name, decide := range map[string]func(*Editor) error{
		"an issuer is revoked":   func(d *Editor) error { return d.Revoke("host") },
		"an issuer is dismissed": func(d *Editor) error { return d.SetIssuer("host", false) },
		"the CA is replaced":     func(d *Editor) error { return d.HandOver(newAuthority()) },
		"a pattern covers the names": func(d *Editor) error {
			_, err := d.Invite(Terms{Name: "*"})
			return err
		},
		"a former issuer is revoked": func(d *Editor) error {
			check(d.SetIssuer("host", false))
			d.allKeys = false // as if the nodes had enrolled after the dismissal
			return d.Revoke("host")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w, invitation, cert := enrolledFleet(t)
			second := must(w.node(Bundle{Editions: w.editor.State().MissingFrom(nil).Editions}).
				Issue(invitation.Apply("last", KeyOf(newKey().Public())), w.host, time.Now()))
			check(decide(w.editor))
			leaf := w.node(Bundle{Editions: signed(w.editor).Editions})
			w.expect(leaf, cert, nil)
			w.expect(leaf, second, ErrUsed)
		})
	}
}

func TestEssentialKeysAreListedImmediately(t *testing.T) {
	w, _, _ := enrolledFleet(t)
	issuer, _ := w.admit(w.invite("issuer", true), "issuer")
	twice := w.invite("twice", false)
	one, _ := w.admit(twice, "twice")
	two, _ := w.admit(twice, "twice")
	check(w.editor.Merge(Bundle{NodeCerts: [][]byte{issuer.Bytes(), one.Bytes(), two.Bytes()}}.Encode()))
	gossipKey := w.editor.State().GossipKey()

	leaf := w.node(Bundle{Editions: signed(w.editor).Editions})
	w.expect(leaf, one, ErrContested)
	if !leaf.Issues(issuer.Key) {
		t.Error("the edition lacks the key of the issuer")
	}
	if bytes.Equal(gossipKey, w.editor.State().GossipKey()) {
		t.Error("the machines with the contested name keep the gossip key")
	}
}

func TestSmallCharterListsAllKeys(t *testing.T) {
	w := newTestCluster(t)
	check(w.editor.Merge(w.issueAll(w.inviteFleet(smallCharter - 1)).Encode()))
	must(w.editor.Sign())
	if unlisted := len(w.editor.unlisted()); unlisted > 0 {
		t.Errorf("got %d unlisted keys, want 0", unlisted)
	}
}
