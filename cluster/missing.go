package cluster

import (
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// MissingMember is a member that a node expects in its cluster and cannot reach.
type MissingMember struct {
	Name  string
	Addr  netip.AddrPort // where the node dials it
	Since time.Time      // when it failed, or when this node started without it
	Err   error          // of this node's latest attempt; nil if it has made none
}

// Missing returns the members that this node expects and cannot reach, sorted by name. Health checks can use it to
// detect a split cluster.
//
// The result includes failed members, but no leaves, revoked members or members removed by [Node.Forget].
func (n *Node) Missing() (missing []MissingMember) {
	for _, r := range n.records() {
		if r.Status == roster.Failed && !r.Leaf && !isRevoked(r) {
			missing = append(missing, MissingMember{Name: r.Name, Addr: n.dialer.Addr(r), Since: r.Since})
		}
	}
	return missing
}
