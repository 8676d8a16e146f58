//go:build integration

package broadcast

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func TestHomesForwardToTheirLeaves(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := append(w.members(3), w.leaf("leaf1"), w.leaf("leaf2"))
		w.burst(nodes[0], 1000)
		w.offer(500, 4*time.Second, nodes[:3]...)
		w.wantDelivered(100*ms, names(nodes...)...)
		w.wantNoRefusal()
	})
}

// open starts a node from its components.
func (w *world) open(name string, hasMessenger, hasBroadcaster bool) *broadcast.Broadcaster {
	node, err := cluster.Start(w.BareConfig(cluster.Config{Name: name, Logger: w.logger()}))
	must(w.t, err)
	w.Adopt(node)
	var sender *unicast.Messenger
	if hasMessenger {
		mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{MaxMessage: 100, Logger: w.logger()})
		must(w.t, err)
		w.t.Cleanup(func() { must(w.t, mail.Close()) })
		sender = mail
	}
	var b *broadcast.Broadcaster
	if hasBroadcaster {
		b, err = broadcast.Open(node, sender, w.handler(name), w.broadcastConfig(name))
		must(w.t, err)
		w.t.Cleanup(func() { must(w.t, b.Close()) })
	}
	_, err = node.Bootstrap(w.t.Context())
	must(w.t, err)
	w.Converge()
	return b
}

func TestNodesWithOtherComponentsReceiveHeavyTraffic(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(2)
		w.open("only-cluster", false, false)
		w.open("no-broadcaster", true, false)
		senders := map[string]*broadcast.Broadcaster{
			"no-messenger":   w.open("no-messenger", false, true),
			"small-messages": w.open("small-messages", true, true),
		}
		w.burst(nodes[0], 1000)
		w.offer(500, 3*time.Second, nodes[0])
		receivers := []string{"node0", "node1", "no-messenger", "small-messages"}
		w.wantDelivered(20*ms, receivers...)

		for name, b := range senders {
			w.sendWith(name, b)
		}
		w.wantNoRefusal()
		w.wantDelivered(20*ms, receivers...)
		time.Sleep(3 * time.Minute)
		if dropped := nodes[0].Cluster.Stats().GossipDropped; dropped > 0 {
			t.Errorf("%d messages were dropped for the nodes without a Broadcaster; warnings: %q", dropped, w.warnings(""))
		}
		if s := nodes[0].Mail.Stats().Request; s.Sent > 0 {
			t.Errorf("got %+v, want no batch counted as a request", s)
		}
	})
}

func TestHandlerMayBroadcast(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var echo *parley.Node
		echo = w.start("echo", func(cfg *parley.Config) {
			record := cfg.BroadcastHandler
			cfg.BroadcastHandler = broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
				w.send(echo)
				return record.HandleBroadcast(ctx, m)
			})
		})
		nodes := w.members(2)
		w.burst(nodes[0], 500)
		w.wantDelivered(100*ms, "echo", "node0", "node1")
		w.wantNoRefusal()
	})
}
