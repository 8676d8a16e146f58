package charter

import (
	"cmp"
	"slices"
	"time"
)

type Condition string

const (
	Invited   Condition = "invited"   // the invitation is open
	Expired   Condition = "ended"     // the invitation expired unused, or its pattern admits no further nodes
	Withdrawn Condition = "withdrawn" // admits no new nodes; those that a pattern has already admitted remain
	Admitted  Condition = "admitted"  // a node has the name
	Contested Condition = "contested" // two machines have used the invitation, and both are rejected
	Revoked   Condition = "revoked"
)

type Entry struct {
	Name      string
	Grant     ID // zero for a revocation
	Tags      []string
	Condition Condition
	Issuer    bool
	Since     time.Time // time of the invitation or revocation
	Until     time.Time // expiry of the invitation or of the latest certificate; zero if there is none
}

// List returns the names, patterns and revoked serial numbers in the charter, sorted. It omits the individual nodes
// that a pattern has admitted.
func (s *State) List(now time.Time) (entries []Entry) {
	live := make(map[string]bool)
	for id, g := range s.charter.Grants {
		owner, _ := s.ownerOf(g.Name)
		if !s.charter.isRevoked(id) && (IsPattern(g.Name) || owner == id) {
			live[g.Name] = true
			entries = append(entries, s.entryOf(id, now))
		}
	}
	for name, stamp := range s.charter.Revoked {
		if !live[name] {
			entries = append(entries, Entry{Name: name, Condition: Revoked, Since: stamp.Time()})
		}
	}
	for _, serial := range s.charter.Serials {
		entries = append(entries, Entry{Name: "serial:" + serial, Condition: Revoked})
	}
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Since.Compare(b.Since)) })
	return entries
}

func (s *State) EntriesOf(name string, now time.Time) []Entry {
	if IsPattern(name) {
		return slices.DeleteFunc(s.List(now), func(e Entry) bool { return e.Name != name })
	}
	if owner, found := s.ownerOf(name); found && !s.charter.isRevoked(owner) {
		return []Entry{s.entryOf(owner, now)}
	}
	if stamp, revoked := s.charter.Revoked[name]; revoked {
		return []Entry{{Name: name, Condition: Revoked, Since: stamp.Time()}}
	}
	return nil
}

// LatestGrant returns the latest grant for a name or a pattern, even if it was revoked, or the zero Grant.
func (s *State) LatestGrant(name string) (latest Grant) {
	if grants := s.grantsNamed(name); len(grants) > 0 {
		return s.charter.Grants[grants[0]]
	}
	if IsPattern(name) {
		for _, g := range s.charter.Grants {
			if g.Name == name && g.Stamp > latest.Stamp {
				latest = g
			}
		}
	}
	return latest
}

func (s *State) entryOf(id ID, now time.Time) Entry {
	g := s.charter.Grants[id]
	e := Entry{Name: g.Name, Grant: id, Tags: g.Tags, Since: g.Stamp.Time(), Issuer: g.Appointed > g.Dismissed}
	switch len(s.keysOf(id)) {
	case 0:
		e.Until = time.Unix(g.Until, 0)
		switch {
		case g.isWithdrawn():
			e.Condition = Withdrawn
		case g.Closed, now.After(e.Until):
			e.Condition = Expired
		default:
			e.Condition = Invited
		}
	case 1:
		e.Condition = Admitted
		for _, p := range s.register.certsOf(id) {
			issuer, _ := s.issuerOf(p)
			if end := s.expiryOf(p, issuer); end.After(e.Until) {
				e.Until = end
			}
		}
	default:
		e.Condition = Contested
	}
	return e
}

func (s *State) Contested() (names []string) {
	for _, id := range s.named {
		if len(s.keysOf(id)) <= 1 || s.charter.isRevoked(id) {
			continue
		}
		name := s.charter.Grants[id].Name
		if owner, _ := s.ownerOf(name); owner == id {
			names = append(names, name)
		}
	}
	return names
}
