package simnet

import (
	"net/netip"
	"slices"
)

// host is a machine, or an address where none is.
type host struct {
	ip        netip.Addr
	off       bool
	started   bool   // a process was started on it
	vacant    bool   // the machine has moved away, and nothing answers
	port      uint16 // the last that was given out
	listens   map[uint16]*listener
	packets   map[uint16]*packetConn
	firewalls []*firewall
}

type firewall struct {
	admits func(port uint16, udp bool) bool
}

func (n *Network) host(ip netip.Addr) *host {
	h := n.hosts[ip]
	if h == nil {
		h = &host{ip: ip, port: 32768, listens: make(map[uint16]*listener), packets: make(map[uint16]*packetConn)}
		n.hosts[ip] = h
	}
	return h
}

func (h *host) silent() bool { return h.off || h.vacant }

// answersAt reports whether a socket that is bound to ip gets what is sent to the host.
func (h *host) answersAt(ip netip.Addr) bool { return ip.IsUnspecified() || ip == h.ip }

// freePort returns a port that was not used lately.
func (h *host) freePort() uint16 {
	for {
		h.port++
		if h.port < 32768 {
			h.port = 32768
		}
		if h.listens[h.port] == nil && h.packets[h.port] == nil {
			return h.port
		}
	}
}

// Firewall filters what other hosts send to the host at ip, until end is called. A dial that is not admitted
// gets silence, and such a datagram is dropped, even a reply. Streams that stand, or that the host dials, work.
//
// A nil admits admits nothing. It must not call the Network. Several firewalls of a host must all admit, and
// they move with the host.
func (n *Network) Firewall(ip netip.Addr, admits func(port uint16, udp bool) bool) (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	h, added := n.host(ip), &firewall{admits}
	h.firewalls = append(h.firewalls, added)
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		h.firewalls = slices.DeleteFunc(h.firewalls, func(f *firewall) bool { return f == added })
	}
}

func (h *host) admits(from netip.Addr, port uint16, udp bool) bool {
	if from == h.ip {
		return true
	}
	for _, f := range h.firewalls {
		if f.admits == nil || !f.admits(port, udp) {
			return false
		}
	}
	return true
}

// Addr returns the present address of the process's host.
func (p *Process) Addr() netip.Addr {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	return p.host.ip
}

// Move gives the host of the process, with all its processes, another address. It panics if a host has that one.
//
// Sockets that are bound to the wildcard follow; those bound to the old address get nothing more. The old
// address is silent, and so are its streams, until they time out or the host moves back. Faults select
// addresses, so they do not follow.
func (p *Process) Move(ip netip.Addr) {
	n, h := p.n, p.host
	n.mu.Lock()
	defer n.mu.Unlock()
	if ip == h.ip {
		return
	}
	if n.host(ip).started {
		panic("simnet: move to " + ip.String() + ", which another host has")
	}
	delete(n.hosts, h.ip)
	n.host(h.ip).vacant = true
	h.ip = ip
	n.hosts[ip] = h
	n.takeAddress(h)
}

// takeAddress makes h answer at its address. It resets the streams that another host had there.
func (n *Network) takeAddress(h *host) {
	h.vacant = false
	for _, s := range slices.Clone(n.streams) {
		for _, end := range []*stream{s, s.peer} {
			if end.local.Addr() == h.ip && end.p.host != h {
				end.fail(errTimedOut)
				end.peer.fail(errReset)
			}
		}
	}
	n.recompute()
}
