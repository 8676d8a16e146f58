package netconn_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// eachPath runs test for each type of path from node a to node b: direct, relayed, and with a leaf at either or both
// ends. A third node, m, acts as the relay or home.
func eachPath(t *testing.T, test func(t *testing.T, c *parleytest.Cluster, a, b *parley.Node)) {
	path := func(cut bool, leaves ...string) func(*testing.T, *parleytest.Cluster) {
		return func(t *testing.T, c *parleytest.Cluster) {
			start(c, "m")
			for _, leaf := range leaves {
				c.SetDialable(leaf, false)
			}
			a, b := start(c, "a"), start(c, "b")
			if cut {
				c.CutLink("a", "b")
			}
			test(t, c, a, b)
		}
	}
	t.Run("direct", func(t *testing.T) { simulate(t, path(false)) })
	t.Run("relay", func(t *testing.T) { simulate(t, path(true)) })
	t.Run("from leaf", func(t *testing.T) { simulateSecured(t, path(false, "a")) })
	t.Run("to leaf", func(t *testing.T) { simulateSecured(t, path(false, "b")) })
	t.Run("leaf to leaf", func(t *testing.T) { simulateSecured(t, path(false, "a", "b")) })
}

func TestBothEndsKnowTheOther(t *testing.T) {
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		wantTransfer(t, near, far)
		wantTransfer(t, far, near)
		for name, conn := range map[string]*netconn.Conn{"b": near, "a": far} {
			peer := conn.RemoteAddr().(*netconn.Addr)
			if peer.String() != name || peer.Listener != "test" || peer.Proven != (a.Cluster.Identity() != nil) {
				t.Errorf("the peer is %+v, want %s", *peer, name)
			}
		}
		if near.LocalAddr().String() != "a" {
			t.Errorf("got local address %v, want a", near.LocalAddr())
		}
	})
}

func TestRelayIsUsedOnlyWhileItIsNeeded(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		serveEcho(t, b, "echo")
		c.CutLink("a", "b")
		within(t, 2*time.Second, func() { dial(t, a, "b", "echo") })
		within(t, 100*time.Millisecond, func() { dial(t, a, "b", "echo") })
		c.Heal()
		time.Sleep(time.Second) // an unresponsive address is redialed at most once per second
		dial(t, a, "b", "echo")
		if s := a.Net.Stats(); s.Dialed != 3 || s.Relayed != 2 {
			t.Errorf("got %+v, want 3 dials, 2 of them relayed", s)
		}
	})
}

func TestRelayOff(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		c.Start(parley.Config{Name: "m", Mail: unicast.Config{Relay: unicast.RelayOff}})
		serveEcho(t, b, "echo")
		c.CutLink("a", "b")
		_, err := a.Dial(t.Context(), "b", "echo")
		wantError(t, err, nil, "dial echo of b", "no response within 10s", "via m: ", "enable it")
	})
}

// A dial to a leaf asks the leaf to call back. Leaves and homes rate-limit those requests, so the dialer must pace a
// burst.
func TestBurstOfDialsToALeaf(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		m := start(c, "m")
		c.SetDialable("a", false)
		c.SetDialable("b", false)
		a, b := start(c, "a"), start(c, "b")
		serveEcho(t, b, "echo")
		var dials sync.WaitGroup
		for i := range 200 {
			from := []*parley.Node{a, m}[i%2]
			dials.Go(func() {
				if _, err := from.Dial(t.Context(), "b", "echo"); err != nil {
					t.Error(err)
				}
			})
		}
		dials.Wait()
		if rejected := m.Cluster.Stats().Leaves.CallsRejected + b.Cluster.Stats().Leaves.CallsRejected; rejected > 0 {
			t.Errorf("got %d rejected callback requests, want 0", rejected)
		}
	})
}

func TestObserverDials(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		b := start(c, "b")
		near, far := connect(t, c.Start(parley.Config{Name: "a", Cluster: cluster.Config{Observer: true}}), b)
		time.Sleep(5 * time.Minute)
		wantTransfer(t, near, far)
		wantTransfer(t, far, near)
	})
}

func TestDialOverHighLatencyLink(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		c.SetLinks(parleytest.Link{RoundTrip: 600 * time.Millisecond})
		within(t, 4*610*time.Millisecond, func() { connect(t, a, b) })
		if s := a.Net.Stats(); s.Relayed != 0 {
			t.Errorf("got %+v, want no relayed connections", s)
		}
	})
}

// Dials to a leaf are rate-limited. A dial that is canceled while it waits sends no request, so it must not delay later
// dials.
func TestAbandonedDialsToALeafDelayNoOthers(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		c.SetDialable("b", false)
		serveEcho(t, start(c, "b"), "echo")
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			var dials sync.WaitGroup
			for range 60 {
				dials.Go(func() { a.Dial(ctx, "b", "echo") })
			}
			dials.Wait()
			cancel()
		}
		within(t, time.Second, func() { dial(t, a, "b", "echo") })
	})
}

func TestConnectionIsLostWhenItsRelayOrHomeStops(t *testing.T) {
	ends := map[string]func(*parleytest.Cluster, string){"stop": (*parleytest.Cluster).Stop, "kill": (*parleytest.Cluster).Kill}
	for name, end := range ends {
		for _, role := range []string{"relay", "home"} {
			t.Run(name+" "+role, func(t *testing.T) {
				simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
					start(c, "m")
					c.SetDialable("a", role == "relay")
					c.SetDialable("b", role == "relay")
					a, b := start(c, "a"), start(c, "b")
					c.CutLink("a", "b")
					near, far := connect(t, a, b)
					within(t, 5*time.Second, func() {
						end(c, "m")
						wantError(t, readError(near), netconn.ErrLost)
						wantError(t, readError(far), netconn.ErrLost)
					})
				})
			})
		}
	}
}

func TestUnsecuredConnectionIsLostWhenItsRelayIsKilled(t *testing.T) {
	simulatePlain(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		c.CutLink("a", "b")
		near, far := connect(t, a, b)
		c.Kill("m")
		wantError(t, readError(near), netconn.ErrLost)
		wantError(t, readError(far), netconn.ErrLost)
	})
}

func TestDialToClosedNetworkReportsCauseOnEachPath(t *testing.T) {
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		must(t, b.Net.Close())
		_, err := a.Dial(t.Context(), "b", "http")
		wantError(t, err, nil, "the node does not accept connections")
		if b.Cluster.Reach().Leaf { // checked only for a leaf, because a relay reports the cause only as text
			wantError(t, err, netconn.ErrUnsupported)
		}
	})
}
