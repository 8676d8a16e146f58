package unicast_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// A dialCounter counts all dials, including those of liveness checks, which Stats.Dials omits.
type dialCounter struct {
	underlay.Network
	dials atomic.Int32
}

func (n *dialCounter) DialContext(ctx context.Context, address string) (net.Conn, error) {
	n.dials.Add(1)
	return n.Network.DialContext(ctx, address)
}

// Once its call has timed out, a stuck link carries only a heartbeat. No call is left to move to a new connection.
func TestStuckHeartbeatDoesNotCauseDial(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const heartbeat = 2 * time.Second
		w, h := newWorld(), newBlock()
		w.listen(t, "node2", h, unicast.Config{})
		process := networkOf(t).(*simnet.Process)
		network := &dialCounter{Network: process}
		networks.Store(t, network)
		m := w.listen(t, "node1", nil, unicast.Config{Heartbeat: heartbeat})
		delivered := make(chan error, 1)
		go func() { delivered <- m.Send(within(t), "node2", "", nil) }()
		testwait.Receive(t, "a call arrives, which keeps the link open", h.arrived)

		// From now on, a heartbeat starts whenever the monitor looks for stuck links.
		testwait.For(t, "the first heartbeat", func() bool { return m.Stats().Heartbeats > 0 })
		time.Sleep(heartbeat / 10) // lets the reply arrive

		process.LoseStreams()
		close(h.release)
		ctx, cancel := context.WithTimeout(t.Context(), heartbeat) // expires just after the next heartbeat
		defer cancel()
		wantFailure(t, m.Send(ctx, "node2", "", nil), unicast.Unknown, context.DeadlineExceeded)

		before := network.dials.Load()
		if s := m.Stats(); before == 0 || s.Heartbeats != 2 || s.SilentLinks != 0 {
			t.Fatalf("got %d dials, %d heartbeats and %d silent links; want some, 2 and 0, with the second heartbeat stuck", before, s.Heartbeats, s.SilentLinks)
		}
		time.Sleep(3 * heartbeat / 4)
		if dials := network.dials.Load() - before; dials != 0 {
			t.Errorf("%d connections were opened while the heartbeat waited", dials)
		}
		if err := testwait.Receive(t, "the delivered call returns", delivered); err != nil {
			t.Error(err)
		}
	})
}
