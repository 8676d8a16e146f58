package charter

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// model simulates three copies of a CA and three nodes. The bundles that they exchange may be lost, repeated or split.
type model struct {
	*testCluster
	rnd       *rand.Rand
	editors   []*Editor
	nodes     []*State
	documents []Bundle

	invitations []Invitation
	keys        []ed25519.PrivateKey
	genuine     []*NodeCert
	forged      []*NodeCert
	ended       map[ID]bool          // the invitations that were made before a revocation of their name
	rejected    []map[*NodeCert]bool // for each node, the certificates that it has rejected as revoked
}

func anyOf[T any](rnd *rand.Rand, all []T) T { return all[rnd.IntN(len(all))] }

func (m *model) decide() {
	d, name := anyOf(m.rnd, m.editors), anyOf(m.rnd, []string{"a", "b", "c", "w-*"})
	switch m.rnd.IntN(6) {
	case 0:
		check(d.Revoke(name))
		for _, i := range m.invitations {
			m.ended[i.Grant()] = m.ended[i.Grant()] || i.Name == name
		}
	case 1:
		_ = d.SetIssuer(name, m.rnd.IntN(2) == 0)
	default:
		if i, err := d.Invite(Terms{Name: name, Issuer: m.rnd.IntN(2) == 0, Until: time.Now().Add(time.Hour)}); err == nil {
			m.invitations = append(m.invitations, i)
		}
	}
	m.documents = append(m.documents, signed(d))
}

// issue admits or renews a node, and forges a certificate with the same issuer's key.
func (m *model) issue() {
	i, key, n := anyOf(m.rnd, m.invitations), newKey(), m.rnd.IntN(len(m.nodes))
	presented := i.Apply(strings.ReplaceAll(i.Name, "*", "1"), KeyOf(key.Public()))
	if len(m.genuine) > 0 && m.rnd.IntN(2) == 0 {
		presented = anyOf(m.rnd, m.genuine)
	}
	for _, issuer := range slices.Backward(m.keys) {
		if p, err := m.nodes[n].Issue(presented, issuer, time.Now()); err == nil {
			forged := forge(*p, issuer, func(p *NodeCert) { p.Key = KeyOf(newKey().Public()) })
			m.keys, m.genuine, m.forged = append(m.keys, key), append(m.genuine, p), append(m.forged, forged)
			m.nodes[n] = merged(m.nodes[n], entry(p))
			m.documents = append(m.documents, entry(p), entry(forged))
			return
		}
	}
}

func (m *model) deliver() {
	b := anyOf(m.rnd, m.documents[max(0, len(m.documents)-1-m.rnd.IntN(30)):])
	if m.rnd.IntN(3) == 0 {
		b = anyOf(m.rnd, m.nodes).MissingFrom(nil).Public()
		b.Editions = b.Editions[m.rnd.IntN(len(b.Editions)):]
	}
	if m.rnd.IntN(4) == 0 {
		_ = anyOf(m.rnd, m.editors).Merge(b.Encode())
		return
	}
	n := m.rnd.IntN(len(m.nodes))
	before := m.nodes[n]
	m.nodes[n] = merged(before, b)
	m.expectRestrictionForEachRejection(before, m.nodes[n])
	for _, p := range m.genuine {
		revoked := m.nodes[n].Revokes(p.Name, p.Serial())
		if _, known := m.nodes[n].GrantOf(p.Serial()); known {
			if m.rejected[n][p] && !revoked {
				m.t.Errorf("node %d has lifted the revocation of %s", n, p.Name)
			}
			m.rejected[n][p] = revoked
		}
	}
}

// expectRestrictionForEachRejection checks that Restrictions increases whenever a node must recheck its open
// connections.
func (m *model) expectRestrictionForEachRejection(before, after *State) {
	if before == after || after.Restrictions() > before.Restrictions() {
		return
	}
	for _, p := range m.genuine {
		// An unregistered certificate has no open connection, because package trust registers a peer's certificate when
		// the peer connects.
		rejection := after.checkStanding(p)
		if rejection == nil || before.checkStanding(p) != nil || before.IsUnregistered(p) {
			continue
		}
		if _, err := before.Check(p); err == nil {
			m.t.Errorf("%s: got %v without an increase of Restrictions", p.Name, rejection)
		}
	}
}

// expectEssentialsSuffice checks that a leaf, which has only the essential register entries, accepts the same
// certificates as a member.
func (m *model) expectEssentialsSuffice() {
	member := m.nodes[0]
	leaf := m.node(member.Essentials(nil))
	wantEqual(m.t, "the leaf's digest of the essentials", leaf.EssentialsDigest(), member.EssentialsDigest())
	for _, p := range m.genuine {
		_, got := leaf.Check(p)
		if _, want := member.Check(p); (got == nil) != (want == nil) {
			m.t.Errorf("%s: got %v at a leaf, want %v", p.Name, got, want)
		}
	}
	wantEqual(m.t, "entries for a member that is up to date", len(member.Essentials(member.Summary()).NodeCerts), 0)
}

func (m *model) expectNoForgery() {
	for _, p := range m.forged {
		if _, err := anyOf(m.rnd, m.nodes).Check(p); err == nil {
			m.t.Errorf("a forged certificate for %s was accepted", p.Name)
		}
	}
}

// heal gives each node the editions in a different order, and then synchronizes the nodes.
func (m *model) heal() {
	for n := range m.nodes {
		for _, i := range m.rnd.Perm(len(m.editors)) {
			m.nodes[n] = merged(m.nodes[n], m.editors[i].State().MissingFrom(nil))
		}
		for _, b := range m.documents {
			m.nodes[n] = merged(m.nodes[n], Bundle{Secrets: b.Secrets})
		}
	}
	// A register drops an entry whose issuer is no longer valid, for example after a dismissal. If a later edition
	// makes the certificate valid again, package trust restores the entry when its node connects. Simulate those
	// connections.
	var presented Bundle
	for _, p := range m.genuine {
		if m.nodes[0].IsUnregistered(p) {
			presented.NodeCerts = append(presented.NodeCerts, p.Bytes())
		}
	}
	m.nodes[0] = merged(m.nodes[0], presented)
	for range 2 {
		for n := range m.nodes {
			for _, other := range m.nodes {
				m.nodes[n] = merged(m.nodes[n], other.MissingFrom(m.nodes[n].Summary()))
			}
		}
	}
}

func (m *model) expectAgreement() (admitted, revoked int) {
	s := m.nodes[0]
	for _, other := range m.nodes {
		if !bytes.Equal(s.Summary(), other.Summary()) || other.GossipKey() == nil || !bytes.Equal(s.GossipKey(), other.GossipKey()) {
			m.t.Errorf("got nodes with different summaries or gossip keys, want equal ones")
		}
	}
	holders := make(map[string]Key)
	for _, p := range m.genuine {
		_, err := s.Check(p)
		switch ended := m.ended[p.Grant]; {
		case ended && err == nil, !ended && err == ErrRevoked:
			m.t.Errorf("%s: revoked is %v, but Check returned %v", p.Name, ended, err)
		case ended:
			revoked++
		case err == nil && p.Name != "w-1":
			if other := holders[p.Name]; other != nil && !other.Equal(p.Key) {
				m.t.Errorf("two keys have the name %s", p.Name)
			}
			holders[p.Name] = p.Key
			admitted++
		}
	}
	return admitted, revoked
}

func TestAnyOrderLosesNoRevocationAndAcceptsNoForgery(t *testing.T) {
	var admitted, revoked, forks int
	for run := range testwait.Size(15, 40) {
		synctest.Test(t, func(t *testing.T) {
			m := &model{testCluster: newTestCluster(t), rnd: testwait.Rand(fmt.Sprint("model", run)), ended: make(map[ID]bool)}
			m.keys, m.invitations = []ed25519.PrivateKey{m.host}, []Invitation{m.invite("a", true)}
			m.documents = []Bundle{signed(m.editor)}
			for range 3 {
				m.editors, m.nodes = append(m.editors, m.copy()), append(m.nodes, m.node(m.documents...))
				m.rejected = append(m.rejected, make(map[*NodeCert]bool))
			}
			for range 120 {
				time.Sleep(time.Second)
				anyOf(m.rnd, []func(){m.decide, m.issue, m.issue, m.issue, m.deliver, m.deliver, m.deliver, m.deliver})()
			}
			m.expectNoForgery()
			m.heal()
			m.expectNoForgery()
			m.expectEssentialsSuffice()
			in, out := m.expectAgreement()
			admitted, revoked, forks = admitted+in, revoked+out, forks+len(m.nodes[0].editions)-1
		})
	}
	if min(admitted, revoked, forks) == 0 {
		t.Errorf("the runs covered too few cases: %d admitted, %d revoked, %d forks", admitted, revoked, forks)
	}
}
