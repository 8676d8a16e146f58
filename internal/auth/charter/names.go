package charter

import (
	"cmp"
	"slices"
)

// A name can have several grants, because it was invited again or because copies of the CA invited it independently.
// This file determines which grant owns the name. A newer grant replaces an admitted node only after its invitation has
// been used. Creating the grant is not enough, because that copy of the CA may not have known about the node.

// grantsByName returns the single-name grants, sorted by name and then newest first, and the unrevoked patterns. It
// uses a sorted slice because every leaf holds this index, and a map would take ten times the memory.
func grantsByName(c *Charter) (named []ID, patterns []string) {
	for id, g := range c.Grants {
		if !IsPattern(g.Name) {
			named = append(named, id)
		} else if !c.isRevoked(id) {
			patterns = append(patterns, g.Name)
		}
	}
	slices.SortFunc(named, func(a, b ID) int {
		if order := cmp.Compare(c.Grants[a].Name, c.Grants[b].Name); order != 0 {
			return order
		}
		return c.latestFirst(a, b)
	})
	slices.Sort(patterns)
	return named, slices.Compact(patterns)
}

// grantsNamed returns the grants of a single name, newest first. The result must not be modified.
func (s *State) grantsNamed(name string) []ID {
	compareName := func(id ID, name string) int { return cmp.Compare(s.charter.Grants[id].Name, name) }
	start, _ := slices.BinarySearchFunc(s.named, name, compareName)
	end := start
	for end < len(s.named) && compareName(s.named[end], name) == 0 {
		end++
	}
	return s.named[start:end:end]
}

func (c *Charter) latestFirst(a, b ID) int {
	return cmp.Or(cmp.Compare(c.Grants[b].Stamp, c.Grants[a].Stamp), a.compare(b))
}

func (c *Charter) isRevoked(grant ID) bool {
	g := c.Grants[grant]
	return g.Stamp <= c.Revoked[g.Name]
}

// latestUsed returns the first of grants that has been used and is not revoked. The grants must be sorted newest
// first.
func (c *Charter) latestUsed(grants []ID, keysOf func(ID) []Key) (grant ID, found bool) {
	for _, id := range grants {
		if !c.isRevoked(id) && len(keysOf(id)) > 0 {
			return id, true
		}
	}
	return grant, false
}

// ownerAmong returns the grant of the node that holds a name or, if no node does, the latest grant. The grants must
// all be for that name, sorted newest first.
func (c *Charter) ownerAmong(grants []ID, keysOf func(ID) []Key) (grant ID, found bool) {
	if len(grants) == 0 {
		return grant, false
	}
	if id, used := c.latestUsed(grants, keysOf); used && len(keysOf(id)) == 1 {
		return id, true
	}
	return grants[0], true
}

// ownerOf returns the current grant for a single name, even if it is revoked.
func (s *State) ownerOf(name string) (grant ID, found bool) {
	return s.charter.ownerAmong(s.grantsNamed(name), s.keysOf)
}

// supersededAt returns the stamp of the grant that has taken name from an admitted node, or 0 if there is none. A
// grant for the exact name takes precedence over any pattern. keysOf determines which grants have been used.
func (s *State) supersededAt(name string, grant ID, keysOf func(ID) []Key) Stamp {
	rival, used := s.charter.latestUsed(s.grantsNamed(name), keysOf)
	if !used || rival == grant {
		return 0
	}
	if !IsPattern(s.charter.Grants[grant].Name) && s.charter.latestFirst(grant, rival) < 0 {
		return 0 // grant is the later one, but the register does not record its use yet
	}
	return s.charter.Grants[rival].Stamp
}

func (s *State) checkNameIsFree(name string, grant ID) error {
	owner, found := s.ownerOf(name)
	switch {
	case !found, owner == grant, s.charter.isRevoked(owner):
		return nil
	case !IsPattern(s.charter.Grants[grant].Name) && len(s.keysOf(owner)) == 1:
		return ErrAdmitted
	}
	return ErrSuperseded
}

// hasRival reports whether another unrevoked grant or pattern covers the same name, in which case using this grant
// may supersede a node.
func (s *State) hasRival(grant ID) bool {
	name := s.charter.Grants[grant].Name
	isOther := func(id ID) bool { return id != grant && !s.charter.isRevoked(id) }
	covers := func(pattern string) bool { return Matches(pattern, name) }
	return slices.ContainsFunc(s.grantsNamed(name), isOther) || slices.ContainsFunc(s.patterns, covers)
}

func (s *State) sharesName(grant ID) bool {
	return slices.ContainsFunc(s.grantsNamed(s.charter.Grants[grant].Name), func(id ID) bool {
		return id != grant && !s.charter.isRevoked(id) && len(s.keysOf(id)) > 0
	})
}

// Unused returns the unused invitations for a single name that are neither closed nor revoked, newest first. It
// includes expired and replaced invitations, because a compromised issuer could still accept them.
func (s *State) Unused(name string) []ID {
	return slices.DeleteFunc(slices.Clone(s.grantsNamed(name)), func(id ID) bool {
		return s.charter.isRevoked(id) || s.charter.Grants[id].Closed || len(s.keysOf(id)) > 0
	})
}
