package status

import (
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// Membership is a node's view of the members. Comparing the views of several nodes reveals a split cluster. Leaves are
// not included.
type Membership struct {
	// Alive lists the live members in name order, starting with the reporting node and wrapping around.
	// In a large cluster it stops after 64 names, and Truncated is set.
	Alive     []string `json:"alive,omitempty"`
	Truncated bool     `json:"truncated,omitempty"`

	Missing []Missing `json:"missing,omitempty"` // up to 64, sorted by name
}

// Missing is a [cluster.MissingMember] in a report.
type Missing struct {
	Name  string    `json:"name"`
	Addr  string    `json:"addr"`
	Since time.Time `json:"since"`
	Error string    `json:"error,omitempty"` // the error from the latest attempt to reach the member
}

func (r *Reporter) membership() Membership {
	node := r.parts.Cluster
	view := membershipOf(node.Members(), node.Name())
	for _, m := range first(maxList, node.Missing()) {
		missing := Missing{Name: m.Name, Addr: m.Addr.String(), Since: byCurrentClock(m.Since)}
		if m.Err != nil {
			missing.Error = excerpt(m.Err.Error())
		}
		view.Missing = append(view.Missing, missing)
	}
	return view
}

// membershipOf summarizes a member list that is sorted by name. Every node reports the names that follow its own,
// so the reports of a cluster of any size together cover each pair of neighbors.
func membershipOf(sorted []cluster.Member, self string) (view Membership) {
	at, _ := slices.BinarySearchFunc(sorted, self, func(m cluster.Member, name string) int { return strings.Compare(m.Name, name) })
	for _, m := range slices.Concat(sorted[at:], sorted[:at]) {
		if m.Status == cluster.Alive && !m.Leaf {
			view.Alive = append(view.Alive, m.Name)
		}
	}
	view.Alive, view.Truncated = first(maxList, view.Alive), len(view.Alive) > maxList
	return view
}
