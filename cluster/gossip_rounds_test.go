package cluster

import (
	"testing"
	"time"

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
		if news := n.transport.TakeBroadcasts(n.ml); len(news) > 0 {
			t.Errorf("got %x after the last transmission, want nothing", news)
		}
	})
}
