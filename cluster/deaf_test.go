package cluster

import (
	"net/netip"
	"testing"
	"time"
)

// joinUnableToDial adds a member whose dials and packets to one node get lost.
func (s *guardSite) joinUnableToDial(name string, target *Node) *Node {
	s.t.Helper()
	addr := target.address()
	return s.join(name, func(c *Config) {
		c.hooks.network = &cutNetwork{cut: func(to netip.AddrPort) bool { return to == addr }}
	})
}

func TestOneFailedDialBackMakesNoLeafOfAMember(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, pki: newPKI(t)}
		s.home1 = s.start("home1")
		server := s.join("server")
		s.joinUnableToDial("blind", server)
		waitStatus(t, server, "blind", Alive)
		for range 20 { // it picks whom to ask
			must(t, server.checkInbound(server.transport.Admitted.Load()))
			if server.isLeaf() {
				t.Fatalf("it has become a leaf: %s", server.Reach().Reason)
			}
		}
	})
}

// After a stall, a dial back waits behind all the connections that have come meanwhile.
func TestStreamDuringTheCheckMakesNoLeafOfAMember(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, pki: newPKI(t)}
		s.home1 = s.start("home1")
		server := s.join("server")
		open := network(t).Firewall(server.address().Addr(), nil)
		time.Sleep(time.Second)
		before := server.transport.Admitted.Load()
		time.AfterFunc(time.Second, func() { server.transport.Admitted.Add(1) })
		must(t, server.checkInbound(before))
		open()
		if server.isLeaf() {
			t.Errorf("it has become a leaf: %s", server.Reach().Reason)
		}
	})
}
