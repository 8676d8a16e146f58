package cluster

import (
	"net/netip"
	"testing"
	"time"
)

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
