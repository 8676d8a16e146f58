// Package scenarios tests whole nodes through the public API, in simulated time: groups, order, outcomes,
// and stops under load. Unlike the suites of test/sim, these are small enough for the race detector.
package scenarios

import (
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
)

// simulate runs f in a synctest bubble, which also detects leaked goroutines.
func simulate(t *testing.T, f func(*testing.T, *parleytest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { f(t, parleytest.New(t)) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open starts a node that has not joined.
func open(t *testing.T, cfg parley.Config) *parley.Node {
	t.Helper()
	n, err := parley.Start(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, n.Close()) })
	return n
}

func status(viewer *parley.Node, name string) cluster.Status {
	m, _ := viewer.Cluster.Member(name)
	return m.Status
}
