package simnet

import (
	"net/netip"
	"slices"
)

type balancer struct {
	port     uint16
	backends []*Host
	next     int
}

// Balance runs a load balancer at an address on the internet until end is called. It distributes streams round-robin
// to port on the backends, skipping backends that are not listening, and refuses a stream if none is. Backends may be
// at sites, and see the balancer's address as the source. Datagrams are dropped.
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
