//go:build integration

package broadcast

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func takesNoLeaves(cfg *parley.Config) { cfg.Cluster.MaxLeaves = -1 }

func (w *world) restart(name string) *parley.Node {
	w.Stop(name)
	return w.start(name)
}

func TestRollingRestartCausesNoLagNotice(t *testing.T) {
	for _, roundTrip := range []time.Duration{2 * ms, 300 * ms} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := append(w.members(3), w.leaf("leaf1"), w.leaf("leaf2"))
				w.SetLinks(parleytest.Link{RoundTrip: roundTrip})
				time.Sleep(20 * time.Second)
				for i := range testwait.Size(3, 9) {
					w.offer(20, 3*time.Second, nodes...)
					name := nodes[i%3].Name()
					w.Stop(name)
					w.offer(20, time.Second, nodes[3])
					nodes[i%3] = w.start(name)
				}
				time.Sleep(time.Minute)
				if missing, notices := w.wantCounted(nodes[3:]...), w.warnings("missed broadcasts"); missing > 0 || len(notices) > 0 {
					t.Errorf("the leaves lack %d messages, and the nodes logged %q; want neither", missing, notices)
				}
			})
		})
	}
}

// No member remembers the leaf's earlier messages, so none can say when they were sent.
func TestRestartOfAllMembersCausesNoLagNotice(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(3)
		leaf := w.leaf("leaf")
		w.burst(leaf, 100)
		time.Sleep(time.Second)
		for i := range 3 {
			w.Stop(fmt.Sprint("node", i))
		}
		nodes := w.members(3)
		w.send(leaf)
		time.Sleep(2 * time.Minute)
		for _, n := range nodes {
			if s := n.Broadcast.Stats(); s.Dropped > 0 || s.GossipReceived != 1 {
				t.Errorf("%s received %d messages and missed %d, want 1 and 0", n.Name(), s.GossipReceived, s.Dropped)
			}
		}
	})
}

func TestLeafLearnsOfALossFromBeforeItsHomeRestarted(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(1)
		leaf := w.leaf("leaf")
		sender := w.start("sender", takesNoLeaves)
		w.Converge()
		w.Cut("sender")
		w.burst(sender, 10)
		time.Sleep(10 * time.Second)
		w.restart("node0")
		time.Sleep(30 * time.Second)
		w.Heal()
		w.Converge()
		time.Sleep(time.Minute)
		w.wantCounted(leaf)
	})
}

func TestLeafFetchesFromOtherMembersWhatItsHomesLack(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		w.leaf("leaf")
		sender := w.start("sender", takesNoLeaves)
		w.Converge()
		w.Cut("leaf")
		w.burst(sender, 10)
		time.Sleep(3 * time.Second)
		w.restart("node0")
		w.restart("node1")
		time.Sleep(5 * time.Second)
		w.Heal()
		w.wantDelivered(time.Minute, "leaf")
	})
}
