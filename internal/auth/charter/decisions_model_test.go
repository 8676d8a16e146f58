package charter

import (
	"cmp"
	"crypto/ed25519"
	"slices"
	"time"
)

// ledger is the model of one CA whose decisions reach all nodes immediately. It has no stamps and no signatures.
// decisions_test.go compares it with the real Editor and State.
type ledger struct {
	grants       []*ledgerGrant // oldest first
	revokedNames map[string]bool
	serials      []string
}

type ledgerGrant struct {
	Invitation
	id           ID
	made, until  time.Time
	nodes        []*ledgerNode
	revokedNames map[string]bool // names revoked since the grant was made
	grantStatus
}

type grantStatus struct {
	isIssuer     bool
	wasDismissed bool // a withdrawal counts as a dismissal
	isClosed     bool
}

type ledgerNode struct {
	grant           *ledgerGrant
	key             ed25519.PrivateKey
	cert            *NodeCert
	issued          time.Time
	proof           Proof
	isSerialRevoked bool
}

func (g *ledgerGrant) isRevoked() bool { return g.revokedNames[g.Name] }

func (g *ledgerGrant) isWithdrawn() bool { return g.wasDismissed && (g.isClosed || IsPattern(g.Name)) }

// isUsed reports whether a single-use invitation has been used.
func (g *ledgerGrant) isUsed() bool { return !IsPattern(g.Name) && len(g.nodes) > 0 }

func (g *ledgerGrant) isContested() bool { return g.isUsed() && len(g.nodes) > 1 }

func (l *ledger) nodes() (all []*ledgerNode) {
	for _, g := range l.grants {
		all = append(all, g.nodes...)
	}
	return all
}

// latest returns the newest unrevoked grant that is for name and satisfies meets, or nil.
func (l *ledger) latest(name string, meets func(*ledgerGrant) bool) *ledgerGrant {
	for _, g := range slices.Backward(l.grants) {
		if g.Name == name && !g.isRevoked() && meets(g) {
			return g
		}
	}
	return nil
}

// owner returns the grant that name currently belongs to, or nil. A pattern has no owner.
func (l *ledger) owner(name string) *ledgerGrant {
	if used := l.latest(name, (*ledgerGrant).isUsed); used != nil && !used.isContested() {
		return used
	}
	return l.latest(name, func(g *ledgerGrant) bool { return !IsPattern(g.Name) })
}

func (l *ledger) dismiss(name string) {
	for _, g := range l.grants {
		if g.Name == name && g.isIssuer {
			g.isIssuer, g.wasDismissed = false, true
		}
	}
}

func (l *ledger) revoke(name string) {
	l.dismiss(name)
	l.revokedNames[name] = true
	for _, g := range l.grants {
		g.revokedNames[name] = true
	}
}

// verdict returns the reason for rejecting a node's certificate, or nil.
func (l *ledger) verdict(n *ledgerNode) error {
	switch holder := l.latest(n.cert.Name, (*ledgerGrant).isUsed); {
	case n.grant.isRevoked() || n.grant.revokedNames[n.cert.Name] || n.isSerialRevoked:
		return ErrRevoked
	case holder != nil && holder != n.grant:
		return ErrSuperseded
	case n.grant.isContested():
		return ErrContested
	}
	return nil
}

// obstacles returns all reasons why a new node may not join with that grant and name.
func (l *ledger) obstacles(g *ledgerGrant, name string) (reasons []error) {
	owner, holder := l.owner(name), l.latest(name, (*ledgerGrant).isUsed)
	isOutranked := holder != nil && (IsPattern(g.Name) || slices.Index(l.grants, holder) > slices.Index(l.grants, g))
	for reason, applies := range map[error]bool{
		ErrForged:     !Matches(g.Name, name),
		ErrRevoked:    g.isRevoked() || g.revokedNames[name],
		ErrUsed:       g.isUsed(),
		ErrContested:  g.isContested(),
		ErrSuperseded: isOutranked || owner != nil && owner != g,
		ErrWithdrawn:  g.isWithdrawn(),
		ErrExpired:    g.isClosed && !g.isWithdrawn() || time.Now().After(g.until),
	} {
		if applies {
			reasons = append(reasons, reason)
		}
	}
	return reasons
}

func (l *ledger) isActiveIssuer(n *ledgerNode) bool { return n.grant.isIssuer && l.verdict(n) == nil }

// entry returns the Entry that State.List should report for g, without tags or start time.
func (g *ledgerGrant) entry() Entry {
	e := Entry{Name: g.Name, Grant: g.id, Issuer: g.isIssuer, Condition: Invited, Until: g.until}
	switch {
	case g.isContested():
		e.Condition, e.Until = Contested, time.Time{}
	case g.isUsed():
		e.Condition, e.Until = Admitted, g.nodes[0].issued.Add(Lifetime)
	case g.isWithdrawn():
		e.Condition = Withdrawn
	case g.isClosed || time.Now().After(g.until):
		e.Condition = Expired
	}
	return e
}

// entries returns the entries that State.List should report for a name or pattern.
func (l *ledger) entries(name string) (entries []Entry) {
	for _, g := range l.grants {
		if g.Name == name && !g.isRevoked() && (IsPattern(name) || l.owner(name) == g) {
			entries = append(entries, g.entry())
		}
	}
	if len(entries) == 0 && l.revokedNames[name] {
		return []Entry{{Name: name, Condition: Revoked}}
	}
	return entries
}

// changesSince returns the differences between the current grants and the earlier copies in before.
func (l *ledger) changesSince(before []ledgerGrant) (changes []Change) {
	for i, g := range l.grants {
		note := func(kind ChangeKind, applies bool) {
			if applies && !g.isRevoked() {
				changes = append(changes, Change{kind, g.Name, g.id})
			}
		}
		if i >= len(before) {
			note(ChangeInvitation, true)
			continue
		}
		old := &before[i]
		note(ChangeWithdrawal, g.isClosed != old.isClosed || g.isWithdrawn() != old.isWithdrawn())
		note(ChangeAppointment, g.isIssuer && !old.isIssuer)
		note(ChangeDismissal, !g.isIssuer && old.isIssuer)
	}
	return changes
}

func compareChanges(a, b Change) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind), a.Grant.compare(b.Grant))
}
