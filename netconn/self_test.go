package netconn_test

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestNodeDialsItself(t *testing.T) {
	testwait.Heavy(t)
	check := func(t *testing.T, node *parley.Node, idle time.Duration) {
		near, far := connect(t, node, node)
		time.Sleep(idle)
		wantTransfer(t, near, far)
		wantTransfer(t, far, near)
		peer := far.RemoteAddr().(*netconn.Addr)
		if peer.Node != node.Name() || peer.Proven != (node.Cluster.Identity() != nil) {
			t.Errorf("got peer %+v, want the node itself, proven only in a secured cluster", *peer)
		}
		_, err := node.Dial(t.Context(), node.Name(), "other")
		wantError(t, err, netconn.ErrNoListener)
		must(t, shutdown(node, time.Minute))
	}
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, _ *parley.Node) { check(t, a, time.Minute) })
	t.Run("observer", func(t *testing.T) {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			start(c, "m")
			check(t, c.Start(parley.Config{Name: "a", Cluster: cluster.Config{Observer: true}}), time.Minute)
		})
	})
	t.Run("loopback", func(t *testing.T) {
		onLoopback(t, func(t *testing.T, a, _ *parley.Node) { check(t, a, 0) })
	})
}

func TestGroupRequestsAlsoReachTheSender(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		client := startWeb(t, c, "w1").HTTPClient()
		wantNames(t, responders(t, client), "w1")
		startWeb(t, c, "w2")
		wantNames(t, responders(t, client), "w1", "w2")
	})
}
