package agent

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/parleytest"
)

// The lists of groups and providers include a live node whose services cannot be fetched.
func TestListsIncludeOverdueNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		var onDemand cluster.Config
		friend.Of(&onDemand).NoPrefetch = true
		front := c.Start(parley.Config{Name: "front", Cluster: onDemand})
		for _, name := range []string{"w1", "w2"} {
			w := c.Start(parley.Config{Name: name, Cluster: onDemand})
			for i := range 20 {
				if err := w.Cluster.Advertise(fmt.Sprintf("name-%d/pub", i), ":1"); err != nil {
					t.Fatal(err)
				}
			}
			if err := w.Enter("workers"); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		c.CutLink("front", "w2")
		a := &Agent{Node: &Node{Cluster: front.Cluster, Mail: front.Mail}, ctx: t.Context()}
		for _, timeout := range []time.Duration{time.Second, 5 * time.Second} { // before and after the fetch is due
			for _, group := range []string{"@workers", ""} {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				rows, err := a.Groups(ctx, group)
				cancel()
				if !slices.ContainsFunc(rows, func(m api.GroupMember) bool { return m.Node == "w2" && m.Error != "" }) || len(rows) != 2 {
					t.Errorf("groups %q within %v: got %+v, %v; want 2 rows, with an error for w2", group, timeout, rows, err)
				}
			}
		}
		for set := range a.Providers(t.Context(), "name-19/pub") {
			if len(set.Providers) != 1 || !slices.Equal(set.Overdue, []string{"w2"}) {
				t.Errorf("got providers %+v, want one provider and w2 overdue", set)
			}
			break
		}
	})
}
