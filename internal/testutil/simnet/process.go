package simnet

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Process is a simulated process on a host. It owns its sockets, which are closed when it is killed.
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

// A socket is a listener, stream or packetConn of a Process. Its methods require the network's mu.
type socket interface {
	shutLocked()
	wake() // wakes its readers after a stall
}

// Start starts a process on the internet host with the address ip. A new host gets a single-address network.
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

func (h *Host) Start() *Process {
	return &Process{n: h.n, host: h, sockets: make(map[socket]struct{})}
}

// Kill terminates the process as kill -9 does: its sockets are closed, and it cannot open new ones. Its goroutines
// keep running, but all their network calls fail.
func (p *Process) Kill() {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.killed = true
	for s := range p.sockets {
		s.shutLocked()
	}
}

// Stall prevents the process from reading and accepting, as if it had no CPU, and returns after d. The host still
// queues packets and connections. The process's timers keep running, so its timeouts can expire during the stall.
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

// LoseStreams drops all further segments of the process's current streams, like a firewall that has lost their state.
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

func (p *Process) Killed() bool {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	return p.killed
}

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

// checkBindLocked returns an error if the process cannot bind to an address. The caller holds mu.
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
