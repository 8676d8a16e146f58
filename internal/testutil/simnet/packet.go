package simnet

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// packetQueue is the capacity of a socket's receive queue. Further datagrams are dropped.
const packetQueue = 1024

type packetConn struct {
	p       *Process
	at      netip.AddrPort
	arrived sync.Cond

	// Guarded by the network's mu.
	queue  []packet
	closed bool
}

type packet struct {
	from netip.AddrPort
	data []byte
}

func newPacketConn(p *Process, at netip.AddrPort) *packetConn {
	c := &packetConn{p: p, at: at}
	c.arrived.L = &p.n.mu
	return c
}

func (c *packetConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	c.p.n.mu.Lock()
	defer c.p.n.mu.Unlock()
	for !c.closed && (len(c.queue) == 0 || c.p.stalled) {
		c.arrived.Wait()
	}
	if c.closed {
		return 0, netip.AddrPort{}, net.ErrClosed
	}
	p := c.queue[0]
	c.queue = c.queue[1:]
	return copy(b, p.data), p.from, nil
}

func (c *packetConn) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	n := c.p.n
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	source, ok := c.p.host.sourceLocked(c.at.Addr(), to.Addr())
	if !ok {
		return 0, os.NewSyscallError("sendto", syscall.ENETUNREACH)
	}
	from := netip.AddrPortFrom(source.ip, c.at.Port())
	if source.public.IsValid() {
		from = source.site.datagramOutLocked(from, to)
	}
	target, port := n.destinationLocked(source, to, func(s *Site, public netip.AddrPort) (netip.AddrPort, bool) {
		return s.datagramInLocked(public, from)
	})
	ends := pair{source, target}
	n.counts.Packets++
	c.p.host.countSentLocked(ends, len(b))
	route := n.pathLocked(ends)
	route.occupy(len(b))
	d, lost := route.delay(&route.packets)
	if lost || route.fault.Cut || target.router {
		n.counts.PacketsLost++
		return len(b), nil
	}
	p := packet{from, slices.Clone(b)}
	time.AfterFunc(d, func() { n.arrive(ends, port, p) })
	return len(b), nil
}

func (n *Network) arrive(ends pair, port uint16, p packet) {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.hostLocked(ends.to.location)
	c := h.packets[port]
	listening := c != nil && covers(c.at.Addr(), ends.to.ip)
	if h.off || !listening || !h.admitsLocked(ends.from.location, port, true) || len(c.queue) >= packetQueue {
		n.counts.PacketsLost++
		return
	}
	h.countReceivedLocked(ends, len(p.data))
	c.queue = append(c.queue, p)
	c.arrived.Signal()
}

func (c *packetConn) Close() error {
	c.p.n.mu.Lock()
	defer c.p.n.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.shutLocked()
	return nil
}

func (c *packetConn) wake() { c.arrived.Broadcast() }

func (c *packetConn) shutLocked() {
	if c.closed {
		return
	}
	c.closed = true
	c.queue = nil
	delete(c.p.host.packets, c.at.Port())
	delete(c.p.sockets, c)
	c.arrived.Broadcast()
}
