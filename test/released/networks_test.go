//go:build integration && linux

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestMixedNetworks has nodes of a release as seeds, homes and leaves among today's, in the clouds and
// behind the NAT routers of test/faults/netns.
func TestMixedNetworks(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	eachReleaseSince(t, v03, func(t *testing.T, r release) {
		out := string(tool(t, root, "env", "PARLEY_CHILD_RELEASED_PROGRAM="+r.build(t),
			"go", "test", "-tags=integration", "-count=1", "-v", "-run", "^TestUpgradeAcrossSites$", "./test/faults/netns"))
		if strings.Contains(out, "--- SKIP") {
			t.Skip(out)
		}
		contains(t, out, "--- PASS: TestUpgradeAcrossSites")
	})
}
