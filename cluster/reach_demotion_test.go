package cluster

import (
	"net/netip"
	"testing"
	"time"
)

// joinUnableToDial adds a member whose dials and packets to target are lost.
func (s *guardSite) joinUnableToDial(name string, target *Node) *Node {
	s.t.Helper()
	addr := target.address()
	return s.join(name, func(c *Config) {
		c.wired().Network = &partitionedNetwork{blocked: func(to netip.AddrPort) bool { return to == addr }}
	})
}

func TestOneFailedDialBackDoesNotDemoteMember(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, testPKI: newPKI(t)}
		s.home1 = s.start("home1")
		server := s.join("server")
		s.joinUnableToDial("blind", server)
		waitStatus(t, server, "blind", Alive)
		for range 20 { // each check picks the peers to ask
			must(t, server.reachability.checkInbound(server.transport.Admitted.Load()))
			if server.isLeaf() {
				t.Fatalf("the member became a leaf: %s", server.Reach().Reason)
			}
		}
	})
}

// After a stall, a dial-back can time out behind the connections that queued up. An inbound stream during the check
// proves that the node is reachable, so it must stay a member.
func TestInboundStreamDuringCheckPreventsDemotion(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, testPKI: newPKI(t)}
		s.home1 = s.start("home1")
		server := s.join("server")
		open := network(t).Firewall(server.address().Addr(), nil)
		time.Sleep(time.Second)
		before := server.transport.Admitted.Load()
		time.AfterFunc(time.Second, func() { server.transport.Admitted.Add(1) })
		must(t, server.reachability.checkInbound(before))
		open()
		if server.isLeaf() {
			t.Errorf("the member became a leaf: %s", server.Reach().Reason)
		}
	})
}

func TestNeighboursBehindANewFirewallBecomeLeaves(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, testPKI: newPKI(t)}
		s.home1 = s.start("home1")
		var neighbours []*Node
		for _, name := range []string{"7001", "7002", "7003"} {
			n := s.testPKI.start(t, "at"+name, withBind("10.0.1.1:"+name), onLAN)
			_, err := n.Join(t.Context(), s.home1.Addr())
			must(t, err)
			neighbours = append(neighbours, n)
		}
		time.Sleep(5 * time.Second)
		network(t).Firewall(netip.MustParseAddr("10.0.1.1"), nil)
		time.Sleep(130 * time.Second)
		for _, n := range neighbours {
			if !s.home1.IsLeaf(n.name) {
				t.Errorf("%s is not a leaf", n.name)
			}
		}
	})
}
