package unicast_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// leaf starts a leaf without a firewall, so that hole punching can connect it to another leaf. Its host rejects a SYN
// immediately, so punching needs some latency.
func leaf(c *parleytest.Cluster, name string, h unicast.Handler) *unicast.Messenger {
	c.SetLinks(parleytest.Link{RoundTrip: 50 * time.Millisecond})
	m := c.Start(parley.Config{Name: name, Handler: h, Cluster: cluster.Config{Leaf: cluster.LeafAlways}}).Mail
	time.Sleep(time.Second) // until the others list it
	return m
}

// wantRoute checks that the trace of a ping to node contains want.
func wantRoute(t *testing.T, m *unicast.Messenger, node, want string) {
	t.Helper()
	var steps strings.Builder
	_, err := m.Ping(t.Context(), node, unicast.Trace(func(step, detail string, _ error) {
		fmt.Fprintf(&steps, "%s %s; ", step, detail)
	}))
	if err != nil || !strings.Contains(steps.String(), want) {
		t.Errorf("to %s: got trace %serror %v; want %q", node, &steps, err, want)
	}
}

func TestTraceReportsRoute(t *testing.T) {
	inSecuredCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		home, m := member(c, "home", echo), leaf(c, "node1", echo)
		leaf(c, "node2", echo)
		c.SetDialable("walled", false)
		leaf(c, "walled", echo)
		wantRoute(t, m, "home", "way direct, "+c.Node("home").Addr())
		wantRoute(t, home, "walled", "way call-back, ")
		wantRoute(t, m, "node2", "way punched, ")
		wantRoute(t, m, "walled", "relay home;")
		if via := relayTo(t, m, "walled"); via != "" || m.Stats().Relay.Sent > 0 {
			t.Errorf("got via %q and stats %+v, want the home not counted as a relay", via, m.Stats().Relay)
		}
	})
}

func TestPushesLeaveTheHomeInOrder(t *testing.T) {
	inSecuredCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		const n = 600
		came := make(chan unicast.Message, n)
		member(c, "home", echo)
		m := leaf(c, "node1", echo)
		leaf(c, "node2", noted(came))
		c.SetLinks(parleytest.Link{RoundTrip: 200 * time.Millisecond}) // direct pushes could overtake
		c.CutLink("node1", "node2")
		wantRoute(t, m, "node2", "relay home;")
		for i := range n {
			push(t, m, "", fmt.Sprint(i))
			time.Sleep(50 * time.Millisecond)
			if i == 20 {
				c.Heal()
			}
		}
		for i := range n {
			if got := testwait.Receive(t, "a push", came); string(got.Body) != fmt.Sprint(i) {
				t.Fatalf("push %d has the body %s, want its number", i, got.Body)
			}
		}
		if copied := c.Node("home").Cluster.Stats().Leaves.Spliced; copied > 0 {
			t.Errorf("the home still relays %d connections", copied)
		}
	})
}

// The transfer outlasts the idle timeout of a connection, and no new connection can be made for the answer.
func TestStreamBetweenLeavesOutlastsTheirHome(t *testing.T) {
	inSecuredCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		member(c, "home", echo)
		m := leaf(c, "node1", echo)
		leaf(c, "node2", streaming("upload", func(ctx context.Context, s *unicast.Stream) error {
			for count := 0; ; count++ {
				if _, err := s.Recv(ctx); err == io.EOF {
					return s.Send(ctx, fmt.Append(nil, count))
				} else if err != nil {
					return err
				}
			}
		}))
		s, err := m.Stream(t.Context(), "node2", "upload")
		if err != nil {
			t.Fatal(err)
		}
		for i := range 200 {
			if err := s.Send(within(t), make([]byte, 1<<10)); err != nil {
				t.Fatalf("after %d s: %v", i, err)
			}
			time.Sleep(time.Second)
			if i == 3 {
				c.Kill("home")
			}
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Fatal(err)
		}
		if count, err := s.Recv(within(t)); string(count) != "200" {
			t.Errorf("got %q, %v; want 200", count, err)
		}
	})
}

func TestPushesKeepBothLeavesAlive(t *testing.T) {
	inSecuredCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		member(c, "home", echo)
		m, there := leaf(c, "node1", echo), leaf(c, "node2", echo)
		for i := range 100 {
			push(t, m, "", "")
			time.Sleep(time.Second)
			if i == 3 {
				c.Kill("home")
			}
		}
		if sender, _ := c.Node("node2").Cluster.Member("node1"); sender.Status != cluster.Alive || there.Stats().Push.Received != 100 {
			t.Errorf("the sender is %v with push stats %+v, want alive and 100 received", sender.Status, there.Stats().Push)
		}
		c.Kill("node1")
		time.Sleep(10 * time.Second)
		if sender, _ := c.Node("node2").Cluster.Member("node1"); sender.Status != cluster.Failed {
			t.Errorf("after its crash the sender is %v, want failed", sender.Status)
		}
	})
}
