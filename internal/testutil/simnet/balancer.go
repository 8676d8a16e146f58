package simnet

import (
	"net/netip"
	"slices"
)

// balancer is a load balancer.
type balancer struct {
	port     uint16
	backends []*Host
	next     int
}

// Balance deals the streams to an address on the internet out to a port of the backends, in turn, until end is
// called. It skips those that do not listen, and refuses if none does. Backends may be at sites, and see the
// balancer's address as the source. Datagrams are lost.
func (n *Network) Balance(at netip.AddrPort, port uint16, backends ...*Host) (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.balancers[at] = &balancer{port: port, backends: slices.Clone(backends)}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.balancers, at)
	}
}

// nextLocked returns the backend whose turn it is.
func (b *balancer) nextLocked() (_ endpoint, ok bool) {
	for range b.backends {
		h := b.backends[b.next]
		b.next = (b.next + 1) % len(b.backends)
		for _, c := range h.nics {
			if !h.off && h.listenerAtLocked(c.prefix.Addr(), b.port) != nil {
				return endpoint{location: c.location()}, true
			}
		}
	}
	return endpoint{}, false
}
