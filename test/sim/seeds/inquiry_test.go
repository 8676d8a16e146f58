//go:build integration

package seeds

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
)

// A secured node that was alone holds its traffic until it has asked members for revocations. It waits some
// seconds for silent ones, since the only answer may be a thief's. The history takes that wait for a cut.
const (
	briefInquiry = time.Second     // a shorter one excuses nothing
	longInquiry  = 6 * time.Second // nor does the rest of a longer one
	inquiryPoll  = 100 * time.Millisecond
)

// recordInquiries runs until the node is ended.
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
