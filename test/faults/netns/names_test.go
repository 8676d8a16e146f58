//go:build integration && linux

package netns

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A survey finishes when a host that it waits for is declared failed, and reports that host as missing. After the
// partition heals, connections recover automatically and all hosts answer again.
func TestSurveyReportsUnpluggedHost(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	agents := cluster(t, newNetwork(t, 3), "0.0.0.0:7946")
	one, two, three := agents[0], agents[1], agents[2]
	for _, a := range []*agent{two, three} {
		a.Parley("sp", "respondent", "--listen", "load", "--exec", "echo -n "+a.Name).Await("offering")
	}
	survey := func() (out, errs string, code int) {
		return one.Run("survey", "load", "?", "--timeout", "50s")
	}
	both := func() bool {
		out, _, code := survey()
		return code == 0 && strings.Contains(out, "node2") && strings.Contains(out, "node3")
	}
	testwait.For(t, "both answer", harness.Paced(both))

	three.Unplug(true)
	out, errs, code := survey()
	if code != 6 || !strings.Contains(out, `node2 "node2"`) || !strings.Contains(errs, "node3 is missing") || !strings.Contains(errs, "failed") {
		t.Errorf("survey: exit %d, %q, %q; want 6, node2's answer, and node3 reported as failed", code, out, errs)
	}
	if out, errs, code := survey(); code != 0 || strings.Contains(out, "node3") {
		t.Errorf("survey after node3 failed: exit %d, %q, %q; want 0 without node3", code, out, errs)
	}
	three.Unplug(false)
	testwait.For(t, "both answer again", harness.Paced(both))
}
