package charter

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// decidedNames lists the names that the test uses, sorted. The pattern "a*" matches "a" and "a1".
var decidedNames = []string{"a", "a*", "a1", "b"}

// decisionMachine applies each action to both the real CA and the ledger.
type decisionMachine struct {
	*testCluster
	ledger

	published   *State        // the state that the cluster has
	oldGrants   []ledgerGrant // the grants at the last publication
	revocations []Change      // revocations since the last publication
	needsNewKey bool
}

func (m *decisionMachine) inviteName(t *rapid.T) {
	name := drawFrom(t, "name", "a", "a*", "b")
	terms := Terms{Name: name, Until: time.Now().Add(time.Hour), Issuer: !IsPattern(name) && rapid.Bool().Draw(t, "issuer")}
	i, err := m.editor.Invite(terms)
	owner := m.owner(name)
	if owner != nil && len(owner.nodes) == 1 {
		wantEqual(t, "invitation for a name that a node holds", err, ErrAdmitted)
		return
	}
	wantEqual(t, "invitation", err, nil)
	m.dismiss(name)
	g := &ledgerGrant{Invitation: i, id: i.Grant(), made: time.Now(), until: terms.Until, revokedNames: make(map[string]bool)}
	g.isIssuer = terms.Issuer
	m.grants, m.needsNewKey = append(m.grants, g), owner != nil
}

func (m *decisionMachine) drawGrant(t *rapid.T) *ledgerGrant {
	latestFirst := slices.Clone(m.grants)
	slices.Reverse(latestFirst)
	return drawFrom(t, "grant", latestFirst...)
}

// join uses an invitation, sometimes at two issuers that do not know about each other.
func (m *decisionMachine) join(t *rapid.T) {
	g := m.drawGrant(t)
	name := strings.ReplaceAll(g.Name, "*", drawFrom(t, "suffix", "1", ""))
	if rapid.IntRange(0, 9).Draw(t, "another name") == 9 {
		name = "b"
	}
	obstacles := m.obstacles(g, name)
	for range drawFrom(t, "machines", 1, 1, 1, 2) {
		key := newKey()
		p, err := m.published.Issue(g.Apply(name, KeyOf(key.Public())), m.host, time.Now())
		if len(obstacles) > 0 {
			if !slices.ContainsFunc(obstacles, func(reason error) bool { return errors.Is(err, reason) }) {
				t.Fatalf("%s joins with %v: got %v, want one of %q", name, g.Invitation, err, obstacles)
			}
			return
		}
		wantEqual(t, name+" joins", err, nil)
		wantEqual(t, "unregistered before the issuer reports it", m.published.IsUnregistered(p), !IsPattern(g.Name))
		check(m.editor.Merge(entry(p).Encode()))
		m.needsNewKey = !IsPattern(g.Name) && m.latest(name, (*ledgerGrant).isUsed) != nil
		g.nodes = append(g.nodes, &ledgerNode{grant: g, key: key, cert: p, issued: time.Now(), proof: ProofOf(p)})
	}
}

func (m *decisionMachine) renew(t *rapid.T) {
	n := drawFrom(t, "node", m.nodes()...)
	p, err := m.published.Issue(n.cert, m.host, time.Now())
	wantEqual(t, "renewal of "+n.cert.Name, err, m.verdict(n))
	if err != nil {
		return
	}
	if IsPattern(n.grant.Name) || time.Since(n.issued) >= Lifetime/100 {
		n.issued = time.Now()
	}
	n.cert, n.proof = p, ProofOf(p)
	check(m.editor.Merge(entry(p).Encode()))
	if age := m.published.RenewAt(p).Sub(n.issued); age < Lifetime/20 || age > Lifetime/10 {
		t.Fatalf("got the next renewal after %v, want between %v and %v", age, Lifetime/20, Lifetime/10)
	}
}

func (m *decisionMachine) revokeName(t *rapid.T) {
	name := drawFrom(t, "name", decidedNames...)
	check(m.editor.Revoke(name))
	m.revoke(name)
	m.revocations, m.needsNewKey = []Change{{Kind: ChangeRevocation, Name: name}}, true
}

func (m *decisionMachine) revokeSerial(t *rapid.T) {
	n := drawFrom(t, "node", m.nodes()...)
	check(m.editor.RevokeSerial("00" + strings.ToUpper(n.cert.Serial())))
	if !n.isSerialRevoked {
		m.serials = append(m.serials, "serial:"+n.cert.Serial())
		m.revocations = []Change{{Kind: ChangeRevocation, Name: "serial:" + n.cert.Serial()}}
	}
	if m.owner(n.grant.Name) == n.grant {
		m.revoke(n.grant.Name)
		m.revocations = append(m.revocations, Change{Kind: ChangeRevocation, Name: n.grant.Name})
	}
	n.isSerialRevoked, m.needsNewKey = true, true
}

func (m *decisionMachine) withdraw(t *rapid.T) {
	g := m.drawGrant(t)
	err := m.editor.Withdraw(g.id)
	if g.isUsed() {
		wantEqual(t, "withdrawal of a used invitation", err, ErrAdmitted)
		return
	}
	wantEqual(t, "withdrawal", err, nil)
	if !g.isWithdrawn() {
		g.grantStatus = grantStatus{wasDismissed: true, isClosed: !IsPattern(g.Name)}
		m.needsNewKey = g.isClosed
	}
}

func (m *decisionMachine) setIssuer(t *rapid.T) {
	name, issues := drawFrom(t, "name", "a", "b", "a*"), rapid.Bool().Draw(t, "issues")
	var want error
	switch owner := m.owner(name); {
	case owner == nil:
		want = ErrUnknownName
	case issues:
		owner.isIssuer = true
	default:
		m.dismiss(name)
	}
	wantEqual(t, "SetIssuer", m.editor.SetIssuer(name, issues), want)
}

// wait lets time pass, after which the CA may close the invitations that have expired.
func (m *decisionMachine) wait(t *rapid.T) {
	time.Sleep(drawFrom(t, "duration", time.Minute, time.Hour-time.Second, Lifetime/100, closeAfter, 2*closeAfter))
	if rapid.Bool().Draw(t, "leave them open") {
		return
	}
	since := m.drawGrant(t).made
	m.editor.CloseUnused(since)
	for _, g := range m.grants {
		if !IsPattern(g.Name) && !g.isUsed() && !g.made.Before(since) && time.Since(g.until) > closeAfter {
			g.isClosed = true
		}
	}
}

// publish signs the decisions, and compares the result with the ledger.
func (m *decisionMachine) publish(t *rapid.T) {
	must(m.editor.Sign())
	s := m.editor.State()
	wantEqual(t, "the gossip key has changed", !bytes.Equal(s.GossipKey(), m.published.GossipKey()), m.needsNewKey)
	changes := append(m.changesSince(m.oldGrants), m.revocations...)
	if len(changes) == 0 && m.needsNewKey {
		changes = []Change{{Kind: ChangeGossipKey}}
	}
	if got, want := m.editor.Pending(m.published), slices.SortedFunc(slices.Values(changes), compareChanges); !slices.Equal(got, want) {
		t.Fatalf("got the pending changes %v, want %v", got, want)
	}

	m.published, m.oldGrants, m.revocations, m.needsNewKey = s, nil, nil, false
	for _, g := range m.grants {
		m.oldGrants = append(m.oldGrants, *g)
	}
	time.Sleep(time.Second)
	m.compareNodes(t)
	m.compareNames(t)
}

func (m *decisionMachine) compareNodes(t *rapid.T) {
	s, issuers := m.published, []string{"host"}
	for _, n := range m.nodes() {
		name, g := n.cert.Name, n.grant
		proof, until, err := s.CheckProof(n.proof)
		wantEqual(t, "certificate of "+name, err, m.verdict(n))
		if want := n.issued.Add(Lifetime); err == nil && !until.Equal(want) {
			t.Fatalf("%s: got a certificate until %v, want %v", name, until, want)
		}
		n.proof = proof
		wantEqual(t, name+" is unregistered", s.IsUnregistered(n.cert), false)
		wantEqual(t, name+" issues", s.Issues(n.cert.Key), m.isActiveIssuer(n))
		onlyName := IsPattern(g.Name) && g.revokedNames[name] && !g.isRevoked() && !g.isWithdrawn()
		wantEqual(t, "only the name "+name+" is revoked", s.RevokesOnlyName(n.cert), onlyName)
		if m.isActiveIssuer(n) {
			issuers = append(issuers, name)
		}
	}
	wantEqual(t, "issuers", s.Issuers(), slices.Sorted(slices.Values(issuers)))
}

func (m *decisionMachine) compareNames(t *rapid.T) {
	s := m.published
	var all []Entry
	var contested []string
	for _, name := range decidedNames {
		entries := m.entries(name)
		wantEntries(t, s.EntriesOf(name, time.Now()), entries)
		all = append(all, entries...)
		if owner := m.owner(name); owner != nil && owner.isContested() {
			contested = append(contested, name)
		}

		var unused []ID
		var latest Grant
		for _, g := range m.grants {
			if g.Name != name {
				continue
			}
			latest = s.Charter().Grants[g.id]
			if !IsPattern(name) && !g.isRevoked() && !g.isUsed() && !g.isClosed {
				unused = slices.Insert(unused, 0, g.id)
			}
		}
		wantEqual(t, "unused invitations for "+name, s.Unused(name), unused)
		wantEqual(t, "stamp of the latest grant for "+name, s.LatestGrant(name).Stamp, latest.Stamp)
	}
	for _, serial := range slices.Sorted(slices.Values(m.serials)) {
		all = append(all, Entry{Name: serial, Condition: Revoked})
	}
	wantEntries(t, slices.DeleteFunc(s.List(time.Now()), func(e Entry) bool { return e.Name == "host" }), all)
	wantEqual(t, "contested names", s.Contested(), contested)
}

func wantEntries(t *rapid.T, got, want []Entry) {
	t.Helper()
	same := func(a, b Entry) bool {
		return a.Name == b.Name && a.Grant == b.Grant && a.Condition == b.Condition && a.Issuer == b.Issuer && a.Until.Equal(b.Until)
	}
	if !slices.EqualFunc(got, want, same) {
		t.Fatalf("got the entries %+v, want %+v", got, want)
	}
}

func TestNodesHaveExactlyTheAccessThatTheCADecided(t *testing.T) {
	checkProperty(t, 50, func(t *rapid.T) {
		m := &decisionMachine{testCluster: newTestCluster(t), revokedNames: make(map[string]bool)}
		m.published = m.editor.State()
		t.Repeat(map[string]func(*rapid.T){
			"invite": m.inviteName, "invite again": m.inviteName, "join": m.join, "join again": m.join, "renew": m.renew,
			"revoke": m.revokeName, "revoke a serial": m.revokeSerial, "withdraw": m.withdraw, "set an issuer": m.setIssuer,
			"wait": m.wait, "": m.publish,
		})
		for _, n := range m.nodes() {
			_, err := m.published.Check(n.cert)
			wantEqual(t, "certificate of "+n.cert.Name, err, m.verdict(n))
			if _, err = m.published.Issue(n.cert, n.key, time.Now()); (err == nil) != m.isActiveIssuer(n) {
				t.Fatalf("%s issues a certificate: got %v, want success = %v", n.cert.Name, err, m.isActiveIssuer(n))
			}
		}
	})
}
