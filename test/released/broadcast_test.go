//go:build integration

package released

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Best-effort broadcasts from the members, leaves and commands of either version reach the members and leaves of both.
func TestBestEffortWithReleasedNodes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	current, released := harness.Build(t), latest.build(t)
	for name, first := range map[string]string{"members of both versions": current, "only released members": released} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMachine(t, "shop")
			m.Start(current, "ca", "init").End(0)
			m.Start(current, "ca", "issue", "first", "old", "oldleaf", "newleaf", "ops").End(0)
			seed := startMember(t, m, first, "first")
			agents := []*agent{
				seed,
				startMember(t, m, released, "old", "--join", seed.addr),
				startMember(t, m, released, "oldleaf", "--leaf=on", "--join", seed.addr),
				startMember(t, m, current, "newleaf", "--leaf=on", "--join", seed.addr),
			}
			for i, sender := range agents {
				count := 500
				if sender.name == "oldleaf" {
					count = 3 // it gossips
				}
				for _, a := range agents {
					sender.awaitMembers(`"` + a.name + `"`)
				}
				c := newClient(t, m, sender.name)
				for i := range count {
					_, err := c.Broadcast(t.Context(), "news", fmt.Appendf(nil, "from-%s-%d.", sender.name, i), client.BestEffort())
					check(t, err)
				}
				awaitBroadcasts(t, "from-"+sender.name, count, slices.Delete(slices.Clone(agents), i, i+1)...)
			}
			for version, program := range map[string]string{"current": current, "released": released} {
				m.Start(program, "broadcast", "--join", seed.addr, "--identity", "ops", "--topic", "news", version+"-0.").End(0)
				awaitBroadcasts(t, version, 1, agents...)
			}
		})
	}
}

// awaitBroadcasts waits until the agents have printed each numbered message exactly once.
func awaitBroadcasts(t *testing.T, prefix string, count int, agents ...*agent) {
	for _, a := range agents {
		a.Until(fmt.Sprint("it has received ", count, " broadcasts"), func() bool { return strings.Count(a.Out(), prefix+"-") >= count })
		for i := range count {
			if body := fmt.Sprintf("%s-%d.", prefix, i); strings.Count(a.Out(), body) != 1 {
				t.Fatalf("%s printed %q %d times, want once", a.name, body, strings.Count(a.Out(), body))
			}
		}
	}
}
