//go:build integration && linux

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestMixedNetworks runs the cloud and NAT topology of test/faults/netns with a mix of current and released nodes. The
// released nodes act as seeds, homes and leaves.
func TestMixedNetworks(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	out := string(tool(t, root, "env", "PARLEY_CHILD_RELEASED_PROGRAM="+latest.build(t),
		"go", "test", "-tags=integration", "-count=1", "-v", "-run", "^TestUpgradeAcrossSites$", "./test/faults/netns"))
	if strings.Contains(out, "--- SKIP") {
		t.Skip(out)
	}
	contains(t, out, "--- PASS: TestUpgradeAcrossSites")
}
