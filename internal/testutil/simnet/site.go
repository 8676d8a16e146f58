package simnet

import (
	"math/rand/v2"
	"net/netip"
	"slices"
)

// Site is a private network behind a router. Its hosts reach each other directly, and the internet through the site's
// uplink. Several sites may use the same private addresses. All methods may be called concurrently.
type Site struct {
	n   *Network
	nat NAT

	// Guarded by n.mu.
	public   netip.Addr
	hairpin  bool
	rules    []*rule
	flows    []*flow
	dialers  map[uint16]netip.Addr // by router port, the host that last dialed from it
	ports    rand.PCG
	uplink   Fault
	up, down bottleneck
	traffic  Traffic
}

// A rule is either a mapped address, which has no ports, or a forwarded port, which has no public address.
type rule struct {
	public, private netip.AddrPort
}

// AddSite adds a site whose router has a public address. It panics if that address is in use.
func (n *Network) AddSite(public netip.Addr, nat NAT) *Site {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := &Site{n: n, nat: nat, public: public, dialers: make(map[uint16]netip.Addr)}
	s.ports.Seed(n.seed, n.ports.Uint64())
	s.claimLocked(public)
	return s
}

func (s *Site) claimLocked(public netip.Addr) {
	n := s.n
	if other := n.routerOfLocked(public); other != nil && other != s || n.hostLocked(location{ip: public}).started {
		panic("simnet: " + public.String() + " is in use")
	}
	n.routers[public] = s
	n.silenceLocked(public) // so that the address drops traffic once the site has given it up
	n.recomputeLocked()
}

func (n *Network) routerOfLocked(public netip.Addr) *Site {
	s := n.routers[public]
	if s == nil {
		return nil
	}
	mapped := slices.ContainsFunc(s.rules, func(r *rule) bool { return r.public.Addr() == public })
	if public == s.public || mapped || n.hostLocked(location{s, public}).started {
		return s
	}
	return nil
}

// AddHost is like [Network.AddHost], but adds the host to the site. The router translates private addresses. For other
// addresses, such as global IPv6 ones, it acts only as a firewall, which Map(ip, ip) opens.
func (s *Site) AddHost(addrs ...netip.Prefix) *Host { return s.n.addHost(s, addrs) }

// Map sets up one-to-one NAT between a public and a private address, as clouds do, until end is called. It applies to
// all TCP and UDP ports in both directions. The public address may be the router's own.
func (s *Site) Map(public, private netip.Addr) (end func()) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	end = s.add(&rule{netip.AddrPortFrom(public, 0), netip.AddrPortFrom(private, 0)})
	s.claimLocked(public)
	return end
}

// Forward passes TCP and UDP from a port of the router to a host, until end is called.
func (s *Site) Forward(port uint16, to netip.AddrPort) (end func()) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	return s.add(&rule{netip.AddrPortFrom(netip.Addr{}, port), to})
}

func (s *Site) add(added *rule) (end func()) {
	s.rules = append(s.rules, added)
	return func() {
		s.n.mu.Lock()
		defer s.n.mu.Unlock()
		s.rules = slices.DeleteFunc(s.rules, func(r *rule) bool { return r == added })
		s.n.recomputeLocked()
	}
}

// SetHairpin sets whether the site's hosts can reach its public addresses. By default, such traffic is dropped.
func (s *Site) SetHairpin(on bool) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.hairpin = on
	s.n.recomputeLocked()
}

// SetUplink applies f, ignoring its selectors, to both directions of the site's uplink. The hosts share its rate. The
// zero Fault restores the uplink.
func (s *Site) SetUplink(f Fault) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.countAcksLocked()
	s.uplink = f
	s.up.limit(f)
	s.down.limit(f)
	s.n.recomputeLocked()
}

// Renumber gives the router another public address. The old address drops all traffic, so its streams stall until
// they time out. Forwarded ports move to the new address, and mapped addresses are unchanged.
func (s *Site) Renumber(public netip.Addr) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.public = public
	s.flows = nil
	s.claimLocked(public)
}

func (s *Site) Public() netip.Addr {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	return s.public
}
