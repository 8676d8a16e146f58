package charter

import (
	"slices"
	"sync"
)

// Issuers and members store the whole register. Other nodes need only its essential entries, which are those that
// affect certificate checks: the entries of issuers, of contested names, and of names that another grant also covers.
// An entry stops being essential once an edition lists the node's key.

// essentials caches the essential entries of a State, because every exchange with a peer needs them. Successive states
// share the cache until the charter or an essential entry changes.
type essentials struct {
	once   sync.Once
	grants []ID // sorted
	digest ID
}

func (s *State) isEssential(grant ID) bool {
	g := s.charter.Grants[grant]
	return len(g.Keys) == 0 && (g.Appointed != 0 || len(s.keysOf(grant)) > 1 || s.hasRival(grant))
}

func (s *State) essential() *essentials {
	e := s.essentials
	e.once.Do(func() {
		for _, part := range s.register.parts {
			for grant := range part {
				if s.isEssential(grant) {
					e.grants = append(e.grants, grant)
				}
			}
		}
		slices.SortFunc(e.grants, ID.compare)
		var parts [][]byte
		for _, grant := range e.grants {
			var holder Key // nil for a contested name, because nodes may know different claimants
			if keys := s.keysOf(grant); len(keys) == 1 {
				holder = keys[0]
			}
			parts = append(parts, grant[:], holder)
		}
		digest := digestOf("essentials", parts...)
		e.digest = ID(digest[:])
	})
	return e
}

// EssentialsDigest returns a hash of the essential grants and the keys that hold them. Renewals do not change it.
func (s *State) EssentialsDigest() ID { return s.essential().digest }

// Essentials is like MissingFrom, but includes only the essential entries of the register.
func (s *State) Essentials(other Summary) Bundle {
	var certs []*NodeCert
	for _, grant := range s.essential().grants {
		if s.register.differsAt(grant, other) {
			certs = append(certs, s.register.certsOf(grant)...)
		}
	}
	return s.bundleMissingFrom(other, certs)
}
