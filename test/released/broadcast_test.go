//go:build integration

package released

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A burst of best-effort broadcasts from either version reaches the members and leaves of both.
func TestBestEffortWithReleasedNodes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	const flood = 500 // far beyond the gossip budget
	m, current, released := newMachine(t, "shop"), harness.Build(t), latest.build(t)
	m.Start(current, "ca", "init").End(0)
	m.Start(current, "ca", "issue", "today", "old", "edge").End(0)
	today := startMember(t, m, current, "today")
	old := startMember(t, m, released, "old", "--join", today.addr)
	edge := startMember(t, m, released, "edge", "--leaf=on", "--join", today.addr)
	for sender, other := range map[*agent]*agent{today: old, old: today} {
		sender.awaitMembers(`"` + other.name + `"`)
		sender.awaitMembers(`"edge"`)
		c := newClient(t, m, sender.name)
		for i := range flood {
			_, err := c.Broadcast(t.Context(), "news", fmt.Appendf(nil, "%s-%d.", sender.name, i), client.BestEffort())
			check(t, err)
		}
		awaitBroadcasts(t, sender.name, flood, other, edge)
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
