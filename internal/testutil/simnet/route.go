package simnet

import "net/netip"

type endpoint struct {
	location
	public netip.Addr // the public address at the site's router, if the path crosses the router
	router bool       // the path ends at the router; location is the host that was probably intended
}

type pair struct{ from, to endpoint }

func (k pair) reverse() pair { return pair{k.to, k.from} }

// uplinks returns the site that the path leaves and the one that it enters. Each may be nil.
func (k pair) uplinks() (left, entered *Site) {
	if k.from.site == k.to.site {
		return nil, nil
	}
	return k.from.site, k.to.site
}

// sourceLocked returns the source endpoint for packets from the address bound to the address to. ok is false if there
// is no route.
func (h *Host) sourceLocked(bound, to netip.Addr) (_ endpoint, ok bool) {
	for _, c := range h.allNICsLocked() {
		if covers(bound, c.prefix.Addr()) && c.prefix.Contains(to) {
			return endpoint{location: c.location()}, true
		}
	}
	for _, c := range h.nics {
		if !covers(bound, c.prefix.Addr()) || !sameFamily(c.prefix.Addr(), to) {
			continue
		}
		if c.site == nil || h.n.hostLocked(location{c.site, to}).started {
			return endpoint{location: c.location()}, true
		}
		if public, _ := c.site.outsideLocked(c.prefix.Addr()); sameFamily(public, to) {
			return endpoint{location: c.location(), public: public}, true
		}
	}
	return endpoint{}, false
}

func sameFamily(a, b netip.Addr) bool { return a.Unmap().Is4() == b.Unmap().Is4() }

// scope returns the site in which the packets from e are delivered, or nil for the internet.
func (e endpoint) scope() *Site {
	if e.public.IsValid() {
		return nil
	}
	return e.site
}

// destinationLocked returns the endpoint and port at which a packet arrives. inside translates a router's public
// address to a private one.
func (n *Network) destinationLocked(from endpoint, to netip.AddrPort, inside func(*Site, netip.AddrPort) (netip.AddrPort, bool)) (endpoint, uint16) {
	site := n.routerOfLocked(to.Addr())
	if site == nil || from.scope() != nil {
		return endpoint{location: location{from.scope(), to.Addr()}}, to.Port()
	}
	if private, ok := inside(site, to); ok {
		return endpoint{location: location{site, private.Addr()}, public: to.Addr()}, private.Port()
	}
	// The router has no mapping yet, as in an early simultaneous open. Still apply the delays and faults of the
	// intended host.
	meant, ok := site.dialers[to.Port()]
	if !ok {
		meant = to.Addr()
	}
	return endpoint{location: location{site, meant}, public: to.Addr(), router: true}, to.Port()
}

func (n *Network) passableLocked(k pair) bool {
	for _, e := range []endpoint{k.from, k.to} {
		if e.public.IsValid() && n.routerOfLocked(e.public) != e.site {
			return false
		}
		if !e.router && n.hostLocked(e.location).silentLocked() {
			return false
		}
	}
	turnsAtRouter := k.from.site == k.to.site && k.from.public.IsValid() && k.to.public.IsValid()
	return !turnsAtRouter || k.from.site.hairpin
}
