package cluster

import "testing"

func TestGossipHeldAtCloseCountsAsDropped(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := newPKI(t).start(t, "a", withBind("10.0.0.1:7946"))
		n.gate.Pause()
		hold := func() { n.port.whenOpen(1, func() { t.Error("a held function ran although the gate was paused") }) }
		hold()
		hold()
		must(t, n.Close())
		hold()
		if dropped := n.Stats().GossipDropped; dropped != 3 {
			t.Errorf("got GossipDropped %d, want 3", dropped)
		}
	})
}
