package harness

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// WaitConverged waits until each node lists exactly these nodes as alive, and resolves the services of their current
// instances. It fails the test after two minutes. Only large clusters need that long: memberlist's gossip
// occasionally misses a pair, and push/pull repairs that slowly.
func WaitConverged(t testing.TB, nodes ...*Node) {
	t.Helper()
	const timeout = 2 * time.Minute
	if !converged(nodes, timeout) {
		t.Fatalf("not converged within %v:\n%s", timeout, strings.Join(differences(nodes), "\n"))
	}
}

func converged(nodes []*Node, timeout time.Duration) bool {
	deadline := time.Now().Add(timeout)
	for pause := 5 * time.Millisecond; len(differences(nodes)) > 0; pause = min(2*pause, 200*time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

func differences(nodes []*Node) (all []string) {
	for _, n := range nodes {
		all = append(all, viewErrors(n, nodes)...)
	}
	return all
}

func viewErrors(n *Node, nodes []*Node) (wrong []string) {
	var want, alive []string
	for _, other := range nodes {
		want = append(want, other.Name)
	}
	slices.Sort(want)
	for _, m := range n.Cluster.Members() {
		if m.Status == cluster.Alive {
			alive = append(alive, m.Name)
		}
	}
	if !slices.Equal(alive, want) {
		return []string{fmt.Sprintf("%s sees %v alive, not %v", n.Name, alive, want)}
	}
	for _, other := range nodes {
		if other.opts.NoMailbox != nil && other.opts.NoMailbox(other.Name) {
			continue
		}
		for _, service := range []string{unicast.ServiceRep, unicast.ServicePull} {
			e, err := n.Cluster.Lookup(other.Name, service)
			if err != nil {
				wrong = append(wrong, fmt.Sprintf("%s: %v", n.Name, err))
			} else if e.Instance != other.Cluster.Instance() {
				wrong = append(wrong, fmt.Sprintf("%s finds an earlier life of %s", n.Name, other.Name))
			}
		}
	}
	return wrong
}

// WaitStatus waits until n sees the node named name in a status.
func WaitStatus(t testing.TB, n *Node, name string, want cluster.Status) {
	t.Helper()
	testwait.For(t, fmt.Sprintf("%s lists %s as %s", n.Name, name, want), func() bool {
		m, known := n.Cluster.Member(name)
		return known && m.Status == want
	})
}
