package charter

import (
	"slices"
	"time"
)

// An issuer signs with its node key. Certificates that it signed remain valid for up to one Lifetime after it stops
// being an issuer, so that revoking an issuer disconnects no other node. That key alone does not let an attacker add a
// node, because a certificate still needs an admission.

// retiredAt returns when an issuer was dismissed, revoked or superseded, or 0 if it is still active.
func (s *State) retiredAt(issuer ID) Stamp {
	g := s.charter.Grants[issuer]
	switch revoked := s.charter.Revoked[g.Name]; {
	case g.Dismissed >= g.Appointed:
		return g.Dismissed
	case revoked >= g.Stamp:
		return revoked
	}
	// Use only the charter here. Using the register would make its contents depend on the order in which certificates
	// arrive.
	return s.supersededAt(g.Name, issuer, func(id ID) []Key { return s.charter.Grants[id].Keys })
}

// issuerOf returns the grant and key of the issuer that p refers to, or a nil key if there is none. A former issuer
// is not accepted for invitations that were created after it retired.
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

// expiryOf returns when p expires: at p.Until, or one lifetime after its issuer retired if that is earlier.
func (s *State) expiryOf(p *NodeCert, issuer ID) time.Time {
	left := s.retiredAt(issuer)
	if last := left.Time().Add(s.charter.Lifetime); left != 0 && last.Before(p.Until()) {
		return last
	}
	return p.Until()
}

func (s *State) Issuers() (names []string) {
	for _, issuerGrant := range s.issuerGrants {
		if s.activeIssuerKey(issuerGrant) != nil {
			names = append(names, s.charter.Grants[issuerGrant].Name)
		}
	}
	slices.Sort(names)
	return names
}

func (s *State) Issues(key Key) bool {
	return key != nil && slices.ContainsFunc(s.issuerGrants, func(issuerGrant ID) bool { return key.Equal(s.activeIssuerKey(issuerGrant)) })
}

func (s *State) activeIssuerKey(issuerGrant ID) Key {
	if keys := s.keysOf(issuerGrant); len(keys) == 1 && s.retiredAt(issuerGrant) == 0 {
		return keys[0]
	}
	return nil
}

// RenewAt returns when p should be renewed: after a tenth of its lifetime, so that p survives a long outage of the
// issuers. An offset derived from the key makes the time earlier by up to a twentieth of the lifetime, so that nodes do
// not all renew together. If p's issuer is not active, RenewAt returns the zero time, meaning immediately.
func (s *State) RenewAt(p *NodeCert) time.Time {
	if issuer, key := s.issuerOf(p); key == nil || s.retiredAt(issuer) != 0 {
		return time.Time{}
	}
	life := s.charter.Lifetime
	early := life / 20 / 256 * time.Duration(p.Key.id()[0])
	return p.Until().Add(life/10 - life - early)
}
