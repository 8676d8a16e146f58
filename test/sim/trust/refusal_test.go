//go:build integration

package trust

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (m *machine) isRefusedByMajority() bool {
	return strings.Contains(friend.Of(m.Cluster).MajorityRefusal().Reason, "revoked")
}

func TestRevocationReportsCountOnlyIfHalfOfTheMembersAgree(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		a := w.withFiles("a", pki.Leaf{}).on()
		start := func(name string) *machine { return w.withFiles(name, pki.Leaf{}, a).on() }
		b, c, d := start("b"), start("c"), start("d")
		w.settle(a, b, c, d)
		expect := func(when string, want bool) {
			t.Helper()
			time.Sleep(time.Minute)
			for range 120 {
				time.Sleep(time.Second)
				if c.isRefusedByMajority() != want || d.isRefusedByMajority() != want || a.isRefusedByMajority() {
					t.Fatalf("%s: refused by a majority: a %t, c %t, d %t", when, a.isRefusedByMajority(), c.isRefusedByMajority(), d.isRefusedByMajority())
				}
			}
		}
		a.write("revoked", "node:c\nnode:d\n")
		expect("one member rejects them", false)
		b.write("revoked", "node:c\nnode:d\n")
		expect("two members reject them", true)
		a.write("revoked", "# nobody\n")
		b.write("revoked", "# nobody\n")
		expect("the revocation is lifted", false)
		w.cut(a, b)
		expect("the same members are unreachable", false)
	})
}

// A charter also replaces the gossip key. The revoked members must still learn why they are refused.
func TestMembersThatACharterRevokesTogetherLearnOfIt(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.createCluster("a", "b", "c", "d", "e")
		w.editCharter(w.editor, all[0], func() error { return errors.Join(w.editor.Revoke("d"), w.editor.Revoke("e")) })
		w.within(time.Minute, "both nodes know that they are revoked", func() bool { return all[3].isRefusedByMajority() && all[4].isRefusedByMajority() })
	})
}

func (m *machine) isRefusedByWitness() bool {
	return strings.Contains(friend.Of(m.Cluster).WitnessRefusal().Reason, "revoked")
}

func TestRevokedMajorityLearnsOfItFromAnIssuer(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		issuer := w.createCluster("a")[0]
		names := []string{"b", "c", "d", "leaf"}
		var revoked []*machine
		for _, name := range names {
			m := w.invited(w.invite(name, issuer))
			if name == "leaf" {
				m.behindNAT()
			}
			revoked = append(revoked, m.on())
		}
		w.settle(append(revoked, issuer)...)
		w.editCharter(w.editor, issuer, func() (err error) {
			for _, name := range names {
				err = errors.Join(err, w.editor.Revoke(name))
			}
			return err
		})
		for _, m := range revoked {
			w.within(time.Minute, m.Name()+" knows that it is revoked", m.isRefusedByWitness)
		}
		for range 120 {
			time.Sleep(time.Second)
			for _, m := range revoked {
				if !m.isRefusedByWitness() {
					t.Fatalf("%s has forgotten its revocation", m.Name())
				}
			}
		}
		revoked[0].off()
		_ = revoked[0].start() // its seed rejects it
		w.within(time.Minute, "a restarted node knows it too", revoked[0].isRefusedByWitness)
	})
}

func TestOnlyAnIssuerIsBelievedAlone(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		issuers := w.createCluster("a", "b")
		liar := w.invited(w.invite("liar", issuers[0])).on()
		victim := w.invited(w.invite("victim", issuers[0])).on()
		w.settle(issuers[0], issuers[1], liar, victim)
		liar.write("revoked", "node:victim\n")
		wasRefused := false
		for range 60 {
			time.Sleep(time.Second)
			_, _ = victim.Cluster.Join(t.Context(), liar.Addr())
			wasRefused = wasRefused || victim.Cluster.Stats().Refusal.Node != ""
			if victim.isRefusedByWitness() || victim.isRefusedByMajority() {
				t.Fatal("the victim believes an ordinary member")
			}
		}
		if !wasRefused {
			t.Fatal("the member never rejected the victim")
		}
	})
}

// A cluster with manually issued certificates has no issuer, so its last valid member must be believed.
func TestRevokedMajorityLearnsOfItWithoutAnIssuer(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.withFiles("a", pki.Leaf{}).on()
		start := func(name string) *machine { return w.withFiles(name, pki.Leaf{}, a).on() }
		others := []*machine{start("b"), start("c"), start("d")}
		w.settle(append(others, a)...)
		a.write("revoked", "node:b\nnode:c\nnode:d\n")
		for _, m := range others {
			w.within(2*time.Minute, m.Name()+" knows that it is revoked", m.isRefusedByWitness)
		}
		a.write("revoked", "# nobody\n")
		for _, m := range others {
			w.within(5*time.Minute, m.Name()+" is accepted again", func() bool { return !m.isRefusedByWitness() })
		}
	})
}
