package simnet

import (
	"math/rand/v2"
	"net/netip"
	"slices"
)

const firstFreePort = 32768

// Host is a simulated machine. Internally, a Host also represents an address that no machine has.
type Host struct {
	n *Network

	// Guarded by n.mu.
	nics      []nic
	bridges   []nic
	off       bool
	started   bool   // a real host: it was added, or a process was started on it
	vacant    bool   // no machine is here, and nothing answers
	port      uint16 // the last ephemeral port assigned
	listens   map[uint16]*listener
	packets   map[uint16]*packetConn
	firewalls []*firewall
	traffic   Traffic
}

// A location is an address at a site. A nil site means the internet.
type location struct {
	site *Site
	ip   netip.Addr
}

type nic struct {
	site   *Site
	prefix netip.Prefix
}

func (c nic) location() location { return location{c.site, c.prefix.Addr()} }

func hostPrefix(ip netip.Addr) netip.Prefix { return netip.PrefixFrom(ip, ip.BitLen()) }

type firewall struct {
	admits func(port uint16, udp bool) bool
}

func (n *Network) newHostLocked() *Host {
	return &Host{n: n, port: firstFreePort, listens: make(map[uint16]*listener), packets: make(map[uint16]*packetConn)}
}

// hostLocked returns the host at a location, creating a placeholder for an unused address. Such an address refuses
// dials on the internet, and drops them at a site.
func (n *Network) hostLocked(at location) *Host {
	h := n.hosts[at]
	if h == nil {
		h = n.newHostLocked()
		h.nics = []nic{{at.site, hostPrefix(at.ip)}}
		h.vacant = at.site != nil
		n.hosts[at] = h
	}
	return h
}

// AddHost adds a host to the internet. Each prefix is an address with the length of its network. The host has no
// route to a family in which it has no address. AddHost panics if another host has one of the addresses.
func (n *Network) AddHost(addrs ...netip.Prefix) *Host { return n.addHost(nil, addrs) }

func (n *Network) addHost(site *Site, addrs []netip.Prefix) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.newHostLocked()
	h.started = true
	h.port = randomPort(&n.ports) // otherwise the hosts of a site would always compete for the same ports on their router
	h.attachLocked(site, addrs)
	return h
}

func randomPort(source *rand.PCG) uint16 { return uint16(source.Uint64()) | firstFreePort }

// AddBridge gives the host an address that no other host reaches, such as that of docker0 or of loopback.
func (h *Host) AddBridge(addr netip.Prefix) {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	bridge := nic{&Site{n: h.n}, addr}
	h.bridges = append(h.bridges, bridge)
	h.n.takeAddressLocked(h, bridge.location())
	h.n.recomputeLocked()
}

// MoveTo replaces the addresses of the host, except its bridges, as [Process.Move] describes. A nil site is the
// internet. A stream survives if the host keeps the stream's address and site. Without addresses the host is offline.
func (h *Host) MoveTo(site *Site, addrs ...netip.Prefix) {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	h.attachLocked(site, addrs)
}

func (h *Host) attachLocked(site *Site, addrs []netip.Prefix) {
	n := h.n
	var nics []nic
	for _, addr := range addrs {
		c := nic{site, addr}
		if other := n.hostLocked(c.location()); other.started && other != h {
			panic("simnet: move to " + addr.Addr().String() + ", which another host has")
		}
		nics = append(nics, c)
	}
	for _, c := range h.nics {
		delete(n.hosts, c.location())
		n.hostLocked(c.location()).vacant = true
	}
	h.nics = nics
	for _, c := range nics {
		n.takeAddressLocked(h, c.location())
		if site != nil && !c.prefix.Addr().IsPrivate() {
			n.routers[c.prefix.Addr()] = site
		}
	}
	n.recomputeLocked()
}

// takeAddressLocked assigns a location to h, and resets the streams that another host had there. The caller must call
// recomputeLocked.
func (n *Network) takeAddressLocked(h *Host, at location) {
	n.hosts[at] = h
	h.vacant = false
	if at.site == nil {
		delete(n.routers, at.ip)
	} else {
		n.silenceLocked(at.ip)
	}
	for _, s := range slices.Clone(n.streams) {
		for _, end := range []*stream{s, s.peer} {
			if end.ends.from.location == at && end.p.host != h {
				end.failLocked(errTimedOut)
				end.peer.failLocked(errReset)
			}
		}
	}
}

// silenceLocked makes an unused address on the internet drop dials instead of refusing them.
func (n *Network) silenceLocked(ip netip.Addr) {
	if h := n.hostLocked(location{ip: ip}); !h.started {
		h.vacant = true
	}
}

func (h *Host) silentLocked() bool { return h.off || h.vacant }

// allNICsLocked returns the host's addresses followed by its bridges. The caller must not modify the result.
func (h *Host) allNICsLocked() []nic { return append(slices.Clip(h.nics), h.bridges...) }

func (h *Host) canBindLocked(ip netip.Addr) bool {
	return ip.IsUnspecified() || slices.ContainsFunc(h.allNICsLocked(), func(c nic) bool { return c.prefix.Addr() == ip })
}

func covers(bound, ip netip.Addr) bool { return bound.IsUnspecified() || bound == ip }

func (h *Host) listenerAtLocked(ip netip.Addr, port uint16) *listener {
	if l := h.listens[port]; l != nil && covers(l.at.Addr(), ip) {
		return l
	}
	return nil
}

func (h *Host) freePortLocked() uint16 {
	for {
		h.port = max(h.port+1, firstFreePort)
		if h.listens[h.port] == nil && h.packets[h.port] == nil {
			return h.port
		}
	}
}

// Power switches the host on or off. A host that is off sends nothing, not even resets. The caller must kill its
// processes.
func (h *Host) Power(on bool) {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	h.off = !on
	h.n.recomputeLocked()
}

func (n *Network) Power(ip netip.Addr, on bool) { n.publicHost(ip).Power(on) }

func (n *Network) Firewall(ip netip.Addr, admits func(port uint16, udp bool) bool) (end func()) {
	return n.publicHost(ip).Firewall(admits)
}

func (n *Network) publicHost(ip netip.Addr) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hostLocked(location{ip: ip})
}

// Firewall filters the traffic from other hosts to this one, until end is called. It drops the dials and datagrams that
// admits rejects, including simultaneous opens and replies. Established streams and outgoing dials are not affected.
//
// If admits is nil, everything is rejected. admits must not call the Network. If a host has several firewalls, all must
// admit the traffic. Firewalls move with the host.
func (h *Host) Firewall(admits func(port uint16, udp bool) bool) (end func()) {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	added := &firewall{admits}
	h.firewalls = append(h.firewalls, added)
	return func() {
		h.n.mu.Lock()
		defer h.n.mu.Unlock()
		h.firewalls = slices.DeleteFunc(h.firewalls, func(f *firewall) bool { return f == added })
	}
}

func (h *Host) admitsLocked(from location, port uint16, udp bool) bool {
	if h.n.hosts[from] == h {
		return true
	}
	for _, f := range h.firewalls {
		if f.admits == nil || !f.admits(port, udp) {
			return false
		}
	}
	return true
}

func (p *Process) Host() *Host { return p.host }

func (p *Process) Addr() netip.Addr {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	if nics := p.host.allNICsLocked(); len(nics) > 0 {
		return nics[0].prefix.Addr()
	}
	return netip.Addr{}
}

func (p *Process) Networks() []netip.Prefix {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	var networks []netip.Prefix
	for _, c := range p.host.allNICsLocked() {
		if c.prefix.Addr().IsGlobalUnicast() {
			networks = append(networks, c.prefix)
		}
	}
	return networks
}

// Move gives the process's host, with all its processes, another address on the internet. It panics if another host
// has that address.
//
// Sockets that are bound to the wildcard follow the host; those bound to the old address receive nothing more. The
// old address drops all traffic, so its streams stall until they time out or the host moves back. Fault.Hits selects
// by address, so such faults do not follow the host.
func (p *Process) Move(ip netip.Addr) { p.host.MoveTo(nil, hostPrefix(ip)) }
