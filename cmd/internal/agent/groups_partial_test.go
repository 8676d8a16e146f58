package agent

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/parleytest"
)

func TestGroupsOfAnObserverThatReachesNoHomeAreIncomplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		c.Start(parley.Config{Name: "home"})
		c.Start(parley.Config{Name: "device", Cluster: cluster.Config{Leaf: cluster.LeafAlways}})
		server := c.Start(parley.Config{Name: "server", Cluster: cluster.Config{MaxLeaves: -1}})
		if err := server.Enter("workers"); err != nil {
			t.Fatal(err)
		}
		observer := c.Start(parley.Config{Name: "command", Cluster: cluster.Config{Observer: true, LeavesOnDemand: true}})
		n := &Node{Cluster: observer.Cluster, Mail: observer.Mail}
		marksGap := func(m api.GroupMember) bool {
			return m.Node == "*" && strings.Contains(m.Error, "cannot reach the homes")
		}
		expect := func(isPartial bool) {
			t.Helper()
			for _, group := range []string{"@workers", ""} {
				if rows, err := n.Groups(t.Context(), group); err != nil || slices.ContainsFunc(rows, marksGap) != isPartial {
					t.Errorf("groups %q: got %+v, %v; want partial = %v", group, rows, err, isPartial)
				}
			}
		}
		expect(false)
		c.Kill("home")
		time.Sleep(100 * time.Millisecond) // the home and its leaf are still listed as alive
		expect(true)
	})
}
