package charter

import (
	"slices"
	"time"
)

// An issuer signs with the key of its node. What it has signed stays valid for a lifetime after it has left office, so
// that revoking it cuts nobody off. That gives a thief nothing new: a pass still needs an admission.

// retiredAt returns when an issuer was dismissed, revoked or superseded, or 0 if it is in office.
func (s *State) retiredAt(issuer ID) Stamp {
	g := s.charter.Grants[issuer]
	switch revoked := s.charter.Revoked[g.Name]; {
	case g.Dismissed >= g.Appointed:
		return g.Dismissed
	case revoked >= g.Stamp:
		return revoked
	}
	// Only the charter counts here. Otherwise the passes that the register accepts would depend on their order.
	return s.supersededAt(g.Name, issuer, func(id ID) []Key { return s.charter.Grants[id].Keys })
}

// issuerOf returns the grant and the key that a pass names as its issuer's, or a nil key. A former issuer does not count
// for the invitations that came after it.
func (s *State) issuerOf(p *NodeCert) (issuer ID, key Key) {
	for _, issuerGrant := range s.issuerGrants {
		left := s.retiredAt(issuerGrant)
		for _, k := range s.keysOf(issuerGrant) {
			switch {
			case k.id() != p.issuer:
			case left == 0:
				return issuerGrant, k
			case s.charter.Grants[p.Grant].Stamp < left:
				issuer, key = issuerGrant, k
			}
		}
	}
	return issuer, key
}

// expiryOf returns when a pass of that issuer ends.
func (s *State) expiryOf(p *NodeCert, issuer ID) time.Time {
	left := s.retiredAt(issuer)
	if last := left.Time().Add(s.charter.Lifetime); left != 0 && last.Before(p.Until()) {
		return last
	}
	return p.Until()
}

// Issuers returns the names of the issuers that have joined and are in office, sorted.
func (s *State) Issuers() (names []string) {
	for _, issuerGrant := range s.issuerGrants {
		if s.activeIssuerKey(issuerGrant) != nil {
			names = append(names, s.charter.Grants[issuerGrant].Name)
		}
	}
	slices.Sort(names)
	return names
}

// Issues reports whether the key is that of one of Issuers.
func (s *State) Issues(key Key) bool {
	return key != nil && slices.ContainsFunc(s.issuerGrants, func(issuerGrant ID) bool { return key.Equal(s.activeIssuerKey(issuerGrant)) })
}

func (s *State) activeIssuerKey(issuerGrant ID) Key {
	if keys := s.keysOf(issuerGrant); len(keys) == 1 && s.retiredAt(issuerGrant) == 0 {
		return keys[0]
	}
	return nil
}

// RenewAt returns when a pass is due: after a tenth of its life, so that the issuers may be down for most of it.
// Nodes that have joined together are spread over half of that time. A pass that no issuer in office stands for is
// due at once, which is the zero time.
func (s *State) RenewAt(p *NodeCert) time.Time {
	if issuer, key := s.issuerOf(p); key == nil || s.retiredAt(issuer) != 0 {
		return time.Time{}
	}
	life := s.charter.Lifetime
	early := life / 20 / 256 * time.Duration(p.Key.id()[0])
	return p.Until().Add(life/10 - life - early)
}
