//go:build integration

package released

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A 0.5 member receives best-effort broadcasts only by gossip, so the current sender must accept no more than gossip
// can deliver. A 0.5 leaf imposes no such limit, because it can receive direct broadcasts.
func TestBestEffortWithReleasedNodes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	const flood = 500 // far beyond the gossip budget
	eachReleaseBetween(t, v05, v05+1, func(t *testing.T, r release) {
		m, current, released := newMachine(t, "shop"), harness.Build(t), r.build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "sender", "today", "old", "edge").End(0)
		sender := startMember(t, m, current, "sender")
		today := startMember(t, m, current, "today", "--join", sender.addr)
		old := startMember(t, m, released, "old", "--join", sender.addr)
		sender.awaitMembers(`"old"`)
		c := newClient(t, m, "sender")

		accepted := broadcastUntilBusy(t, c, "mixed", flood)
		if accepted == 0 || accepted == flood {
			t.Errorf("%d of %d broadcasts were accepted, want as many as gossip can carry", accepted, flood)
		}
		awaitBroadcasts(t, "mixed", accepted, old, today)
		old.Until("it can broadcast again", harness.Paced(func() bool { return old.command("broadcast", "reply-0.").Wait() == 0 }))
		awaitBroadcasts(t, "reply", 1, sender, today)

		old.command("leave").End(0)
		sender.awaitMembers(`"left"`)
		edge := startMember(t, m, released, "edge", "--leaf=on", "--join", sender.addr)
		if accepted := broadcastUntilBusy(t, c, "direct", flood); accepted != flood {
			t.Fatalf("%d broadcasts were accepted after the old member left, want all %d", accepted, flood)
		}
		awaitBroadcasts(t, "direct", flood, today, edge)
	})
}

// broadcastUntilBusy sends up to count numbered best-effort broadcasts, and returns how many were accepted.
func broadcastUntilBusy(t *testing.T, c *client.Client, prefix string, count int) int {
	for i := range count {
		_, err := c.Broadcast(t.Context(), "news", fmt.Appendf(nil, "%s-%d.", prefix, i), client.BestEffort())
		if errors.Is(err, client.ErrBusy) {
			return i
		}
		check(t, err)
	}
	return count
}

// awaitBroadcasts waits until the agents have printed each message of broadcastUntilBusy exactly once.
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
