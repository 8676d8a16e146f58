package jobs

import "slices"

// A Ranking orders a fixed set of members for any key, using the same weights as [Owner]. It is immutable.
type Ranking struct {
	members []ranked
	overdue []ranked // nodes whose membership is not known yet
}

type ranked struct {
	name    string
	seed    uint64
	overdue error
}

func NewRanking(members []Member, overdue map[string]error) Ranking {
	var r Ranking
	for _, m := range members {
		r.members = append(r.members, ranked{name: m.Name, seed: seedOf(m.Name)})
	}
	for name, err := range overdue {
		r.overdue = append(r.overdue, ranked{name: name, seed: seedOf(name), overdue: err})
	}
	return r
}

// AppendOwners appends the n members with the highest weights for key, highest first. It omits members that rank
// below an overdue node.
func (r Ranking) AppendOwners(owners []string, key string, n int) []string {
	if n <= 0 {
		return owners
	}
	type candidate struct {
		weight uint64
		member int
	}
	hash := hashText(key)
	_, floor := highest(r.overdue, hash)
	best := make([]candidate, 0, 8)
	for i := range r.members {
		weight := mix(hash ^ r.members[i].seed)
		if weight < floor {
			continue
		}
		position := len(best)
		for position > 0 && best[position-1].weight < weight {
			position--
		}
		if position < n {
			best = slices.Insert(best[:min(len(best), n-1)], position, candidate{weight, i})
		}
	}
	for _, c := range best {
		owners = append(owners, r.members[c.member].name)
	}
	return owners
}

// Owner returns the member with the highest weight for key, or the same error as [SuspectOwnerError]. r must have at
// least one member.
func (r Ranking) Owner(key string) (string, error) {
	hash := hashText(key)
	owner, weight := highest(r.members, hash)
	if rival, rivalWeight := highest(r.overdue, hash); rivalWeight > weight {
		return "", ownerUnknown(r.overdue[rival].overdue)
	}
	return r.members[owner].name, nil
}

func highest(nodes []ranked, hash uint64) (index int, weight uint64) {
	for i := range nodes {
		if w := mix(hash ^ nodes[i].seed); w > weight {
			index, weight = i, w
		}
	}
	return index, weight
}
