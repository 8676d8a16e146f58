package scenarios

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

// lookups returns each method of finding the owners of a key, in a cluster of 40 members.
func lookups(c *parleytest.Cluster) map[string]func() int {
	const group, key = "@role=cache", "user:1234567"
	var n *parley.Node
	for i := range 40 {
		n = c.Start(parley.Config{Name: fmt.Sprint("cache-", i), Cluster: cluster.Config{Tags: map[string]string{"role": "cache"}}})
	}
	c.Converge()
	kept := n.Group(group)
	return map[string]func() int{
		"Owners of 1":           func() int { return len(kept.Owners(key, 1)) },
		"Owners of 3":           func() int { return len(kept.Owners(key, 3)) },
		"Owners of 8":           func() int { return len(kept.Owners(key, 8)) },
		"Group and Owners of 3": func() int { return len(n.Group(group[1:]).Owners(key, 3)) },
		"OwnerOf": func() int {
			owner, _ := n.Mail.OwnerOf(group, key)
			return len(owner)
		},
	}
}

func TestLookupOfOwnersAllocatesNothing(t *testing.T) {
	testwait.Heavy(t)
	if testing.CoverMode() != "" {
		t.Skip("coverage counters prevent inlining of Owners")
	}
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		for name, lookup := range lookups(c) {
			if allocs := testing.AllocsPerRun(1000, func() { lookup() }); allocs > 0 || lookup() == 0 {
				t.Errorf("%s: got %v allocations and result %d, want none and a nonzero result", name, allocs, lookup())
			}
		}
	})
}

func BenchmarkOwners(b *testing.B) {
	for name, lookup := range lookups(parleytest.New(b)) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				lookup()
			}
		})
	}
}
