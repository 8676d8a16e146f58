package roster

import (
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

// Addrs returns the instance's announced gossip addresses, including Addr, in order of preference. Loopback and
// link-local addresses other than Addr are omitted, because a peer that dialed them would reach its own host or link.
func (r *Record) Addrs() []netip.AddrPort {
	addrs := []netip.AddrPort{r.Addr}
	for _, ip := range r.Also {
		if addr := netip.AddrPortFrom(ip, r.Addr.Port()); ip.IsGlobalUnicast() && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	slices.SortStableFunc(addrs, func(a, b netip.AddrPort) int { return r.cost(a.Addr()) - r.cost(b.Addr()) })
	return addrs
}

func (r *Record) HasIP(ip netip.Addr) bool {
	return slices.Contains(r.Addrs(), netip.AddrPortFrom(ip, r.Addr.Port()))
}

// cost ranks the instance's addresses; lower is better. Public ones cost more, because clouds charge for their traffic.
// Addresses in a different IP family from Addr come last, since they may be untested.
func (r *Record) cost(ip netip.Addr) int {
	switch {
	case ip.Is4() != r.Addr.Addr().Is4():
		return 2
	case seeds.IsPublic(ip):
		return 1
	}
	return 0
}

// AddrFor returns the instance's address that a host with the address from is most likely to reach.
func (r *Record) AddrFor(from netip.Addr) netip.AddrPort {
	for _, addr := range r.Addrs() {
		if seeds.IsPublic(from) && seeds.IsPublic(addr.Addr()) && addr.Addr().Is4() == from.Is4() {
			return addr
		}
	}
	return r.Addr
}
