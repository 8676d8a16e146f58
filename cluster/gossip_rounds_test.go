package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestTakeBroadcastsDrainsMemberlistQueue(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := newPartition().start(t, "alone", 0)
		time.Sleep(time.Minute)
		for range n.settings.untuned.RetransmitMult {
			if news := n.transport.TakeBroadcasts(n.ml); len(news) != 1 || news[0][0] != wire.KindAlive {
				t.Fatalf("took %x from the queue, want the node's own alive message", news)
			}
		}
		if packet := n.rounds.nextPacket(); packet != nil {
			t.Errorf("got packet %x after the last transmission, want none", packet)
		}
	})
}

func TestGossipGoesToTheDeadForAWhile(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := newPartition().start(t, "self", 0)
		ro := newRounds(n)
		want := func(want ...string) {
			t.Helper()
			var got []string
			for _, to := range slices.Concat(ro.pick(10)) {
				got = append(got, to.Name)
			}
			slices.Sort(got)
			if !slices.Equal(got, want) || len(ro.byKey) != len(want) {
				t.Errorf("picked %v of %d, want %v", got, len(ro.byKey), want)
			}
		}
		for _, key := range []string{"back", "dead", "left"} {
			ro.add(&memberlist.Node{Name: key})
			ro.retire(key, key == "left")
		}
		ro.add(&memberlist.Node{Name: "back"})
		want("back", "dead")
		time.Sleep(n.settings.untuned.GossipToTheDeadTime)
		want("back")
	})
}
