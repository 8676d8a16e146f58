//go:build integration

package released

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A released leaf and a current leaf reach each other through a home of either version.
func TestReleasedAndCurrentLeavesInteroperate(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	homes := map[string]string{"current home": current}
	if testwait.Long() {
		homes["released home"] = released
	}
	for name, program := range homes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMachine(t, "shop")
			m.Start(current, "ca", "init").End(0)
			m.Start(current, "ca", "issue", "hub", "old", "today").End(0)
			hub := startMember(t, m, program, "hub")
			old := startMember(t, m, released, "old", "--leaf=on", "--join", hub.addr)
			today := startMember(t, m, current, "today", "--leaf=on", "--join", hub.addr)
			old.addr, today.addr = hub.addr, hub.addr
			for _, pair := range [][2]*agent{{old, today}, {today, old}} {
				exchange(t, pair[0], pair[1])
				exchangeTopics(t, pair[0], pair[1])
				exchangeJobs(t, pair[0], pair[1])
			}
		})
	}
}
