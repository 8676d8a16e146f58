//go:build integration

package seeds

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
)

// A secured node that was isolated holds its traffic until it has asked members for revocations. It waits several
// seconds for unresponsive members, because the only answer may come from a stolen identity. The history records that
// wait as a partition.
const (
	briefInquiry = time.Second     // shorter waits are not recorded
	longInquiry  = 6 * time.Second // time beyond this is not recorded
	inquiryPoll  = 100 * time.Millisecond
)

// recordInquiries records the node's waits for revocations until the node stops.
func (n *node) recordInquiries() {
	g := access.GateOf(n.Cluster.Identity())
	if g == nil {
		return
	}
	staysShut := func(limit time.Duration) bool {
		for begun := time.Now(); time.Since(begun) < limit; {
			if g.IsOpen() || sleep(n.ctx, inquiryPoll) != nil {
				return false
			}
		}
		return true
	}
	for sleep(n.ctx, inquiryPoll) == nil {
		if !staysShut(briefInquiry) {
			continue
		}
		n.w.note("%s has been asking for revocations for %v", n.name, briefInquiry)
		healed := n.w.recordCut(func(from, to int) bool { return from == n.slot || to == n.slot })
		staysShut(longInquiry - briefInquiry)
		healed()
		if g.Await(n.ctx) != nil {
			return
		}
	}
}
