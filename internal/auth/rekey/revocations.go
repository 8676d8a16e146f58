package rekey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// RevocationList identifies a node's revocation list. It is zero for a node that does not report one.
type RevocationList struct {
	Entries int    `json:"entries"` // the number of revoked names and serial numbers
	Digest  string `json:"digest"`  // equal for lists with the same entries
}

// Revocations is a comparison of the nodes' revocation lists. All names are sorted.
type Revocations struct {
	Entries    int      // the length of the longest list
	Longest    []string // the nodes that have the longest list; if several lists tie, the most common one is used
	Differing  []string // the nodes with any other list
	Unreported []string // the nodes whose list is unknown
}

// CompareRevocations compares revocation lists, keyed by node name. Lists normally only grow, so the longest
// list is used as the reference.
func CompareRevocations(lists map[string]RevocationList) (c Revocations) {
	holders := make(map[RevocationList][]string)
	for _, name := range slices.Sorted(maps.Keys(lists)) {
		if list := lists[name]; list.Digest == "" {
			c.Unreported = append(c.Unreported, name)
		} else {
			holders[list] = append(holders[list], name)
		}
	}
	if len(holders) == 0 {
		return c
	}
	longest := slices.MaxFunc(slices.Collect(maps.Keys(holders)), func(a, b RevocationList) int {
		return cmp.Or(cmp.Compare(a.Entries, b.Entries), cmp.Compare(len(holders[a]), len(holders[b])), cmp.Compare(holders[b][0], holders[a][0]))
	})
	c.Entries, c.Longest = longest.Entries, holders[longest]
	delete(holders, longest)
	for _, names := range holders {
		c.Differing = append(c.Differing, names...)
	}
	slices.Sort(c.Differing)
	return c
}

// Revocations compares the revocation lists of the nodes that answered.
func (r Report) Revocations() Revocations {
	lists := make(map[string]RevocationList)
	for name, n := range r {
		if n.Err == nil {
			lists[name] = n.Revoked
		}
	}
	return CompareRevocations(lists)
}

// RevocationError reports that a rotation was not started because the nodes' revocation lists differ. A node
// that is missing an entry would give the new key to the revoked node.
type RevocationError struct {
	Revocations
}

// Error lists the nodes that have the longest list and the nodes that differ.
func (e *RevocationError) Error() string {
	return fmt.Sprintf("the revocation list of %s differs from that of %s, so a revoked node could get the new key",
		strings.Join(e.Differing, ", "), strings.Join(e.Longest, ", "))
}
