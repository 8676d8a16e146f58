//go:build integration

package state

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

// Changes made before a join are not sent down a broadcast tree. They must not wait for the periodic digests, which
// leaves exchange rarely.
func TestChangesBeforeJoinReachLeavesImmediately(t *testing.T) {
	// The join takes 1.5 s. A state advertises its digest after a second without changes, and its change counts before
	// that.
	for name, delay := range map[string]time.Duration{"long before": 0, "just before": 1200 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.secure("")
				nodes := w.startAll(5)
				for i := range 6 {
					name := fmt.Sprint("laptop", i)
					w.SetDialable(name, false)
					nodes = append(nodes, w.start(name))
				}
				time.Sleep(10 * time.Second)

				joiner := w.startUnjoinedLeaf("joiner")
				joined := make(chan error, 1)
				ctx := w.timeout(time.Minute)
				go func() { joined <- joiner.Join(ctx) }()
				time.Sleep(delay)
				must(t, joiner.flags.Set("early", "1"))
				if joiner.listsAsAlive("n0") {
					t.Fatal("the leaf joined before making its change")
				}
				w.within(10*time.Second, "the leaf knows a member", func() bool { return joiner.listsAsAlive("n0") })
				w.within(700*time.Millisecond, "all have the change", have(nodes, "early", "1"))
				must(t, <-joined)
			})
		})
	}
}

// startUnjoinedLeaf starts a node that cannot be dialed. Its Join blocks until the dial-back check times out.
func (w *world) startUnjoinedLeaf(name string) (n node) {
	w.SetDialable(name, false)
	var err error
	n.Node, err = parley.Start(w.Config(w.settings(name)))
	must(w.t, err)
	n.flags, err = parley.ShareMap[string](n.Node, "flags")
	must(w.t, err)
	return n
}

func (n node) listsAsAlive(name string) bool {
	m, ok := n.Cluster.Member(name)
	return ok && m.Status == cluster.Alive
}
