package simnet

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Process is a process on a host. Its sockets are its own, and end with it.
type Process struct {
	n    *Network
	host *Host

	// Guarded by n.mu.
	killed  bool
	stalled bool
	sockets map[socket]struct{}
}

var (
	_ underlay.Network = (*Process)(nil)
	_ underlay.Machine = (*Process)(nil)
	_ underlay.Host    = (*Process)(nil)

	_ underlay.ProgressConn       = (*stream)(nil)
	_ underlay.RetransmittingConn = (*stream)(nil)
	_ underlay.ClosedConn         = (*stream)(nil)
	_ underlay.HalfCloser         = (*stream)(nil)
)

// socket is what the kernel closes when a process dies. The caller holds the network's mu.
type socket interface {
	shutLocked()
	wake() // its readers, after a stall
}

// Start starts a process on the host at ip on the internet. If that is a new host, its network has only this address.
func (n *Network) Start(ip netip.Addr) *Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.hostLocked(location{ip: ip})
	h.started = true
	if h.vacant {
		n.takeAddressLocked(h, location{ip: ip})
		n.recomputeLocked()
	}
	return h.Start()
}

// Start starts a process on the host.
func (h *Host) Start() *Process {
	return &Process{n: h.n, host: h, sockets: make(map[socket]struct{})}
}

// Kill ends the process as kill -9 does: from now on it has no sockets, and gets no new
// ones. The goroutines that ran in it find that everything fails.
func (p *Process) Kill() {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.killed = true
	for s := range p.sockets {
		s.shutLocked()
	}
}

// Stall makes the process read and accept nothing for d, as if it had no CPU, and returns after that time.
// Its host still queues packets and connections. Its timers run on, so its own timeouts expire meanwhile.
func (p *Process) Stall(d time.Duration) {
	p.n.mu.Lock()
	p.stalled = true
	p.n.mu.Unlock()
	time.Sleep(d)
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.stalled = false
	for s := range p.sockets {
		s.wake()
	}
}

// LoseStreams drops all further segments of the present streams, as a firewall does that has forgotten them.
// New streams work.
func (p *Process) LoseStreams() {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	for socket := range p.sockets {
		if s, ok := socket.(*stream); ok && s.peer != nil {
			s.lost, s.peer.lost = true, true
		}
	}
}

// Killed reports whether the process was killed.
func (p *Process) Killed() bool {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	return p.killed
}

// Listen implements underlay.Network.
func (p *Process) Listen(address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	if err := p.checkBindLocked(at, p.host.listens[at.Port()] != nil); err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: tcpAddr(at), Err: err}
	}
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), p.host.freePortLocked())
	}
	l := newListener(p, at)
	p.host.listens[at.Port()] = l
	p.sockets[l] = struct{}{}
	return l, nil
}

// ListenPacket implements underlay.Network.
func (p *Process) ListenPacket(at netip.AddrPort) (underlay.PacketConn, error) {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	if err := p.checkBindLocked(at, p.host.packets[at.Port()] != nil); err != nil {
		return nil, &net.OpError{Op: "listen", Net: "udp", Addr: net.UDPAddrFromAddrPort(at), Err: err}
	}
	c := newPacketConn(p, at)
	p.host.packets[at.Port()] = c
	p.sockets[c] = struct{}{}
	return c, nil
}

// checkBindLocked says why an address cannot be listened on. The caller holds mu.
func (p *Process) checkBindLocked(at netip.AddrPort, taken bool) error {
	switch {
	case p.killed:
		return net.ErrClosed
	case !p.host.canBindLocked(at.Addr()):
		return os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
	case taken:
		return os.NewSyscallError("bind", syscall.EADDRINUSE)
	}
	return nil
}
