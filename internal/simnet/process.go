package simnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/underlay"
)

// Process is a process on a host. Its sockets are its own, and end with it.
type Process struct {
	n    *Network
	host *host

	// Guarded by n.mu.
	killed  bool
	stalled bool
	sockets map[socket]struct{}
}

var _ underlay.Network = (*Process)(nil)

// socket is what the kernel closes when a process dies. The caller holds the network's mu.
type socket interface {
	shut()
	wake() // its readers, after a stall
}

// Start starts a process on the host at ip.
func (n *Network) Start(ip netip.Addr) *Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.host(ip)
	h.started = true
	if h.vacant {
		n.takeAddress(h)
	}
	return &Process{n: n, host: h, sockets: make(map[socket]struct{})}
}

// Kill ends the process as kill -9 does: from now on it has no sockets, and gets no new
// ones. The goroutines that ran in it find that everything fails.
func (p *Process) Kill() {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.killed = true
	for s := range p.sockets {
		s.shut()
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
	if err := p.may(at, p.host.listens[at.Port()] != nil); err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: tcpAddr(at), Err: err}
	}
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), p.host.freePort())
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
	if err := p.may(at, p.host.packets[at.Port()] != nil); err != nil {
		return nil, &net.OpError{Op: "listen", Net: "udp", Addr: net.UDPAddrFromAddrPort(at), Err: err}
	}
	c := newPacketConn(p, at)
	p.host.packets[at.Port()] = c
	p.sockets[c] = struct{}{}
	return c, nil
}

// may says why an address cannot be listened on. The caller holds mu.
func (p *Process) may(at netip.AddrPort, taken bool) error {
	switch {
	case p.killed:
		return net.ErrClosed
	case !p.host.answersAt(at.Addr()):
		return os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
	case taken:
		return os.NewSyscallError("bind", syscall.EADDRINUSE)
	}
	return nil
}

// synRepeat is how long the system waits before it asks again for a stream; then twice as
// long each time.
const synRepeat = time.Second

// DialContext implements underlay.Network.
func (p *Process) DialContext(ctx context.Context, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err == nil {
		var s *stream
		if s, err = p.dial(ctx, to); err == nil {
			return s, nil
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: tcpAddr(to), Err: err}
}

func (p *Process) dial(ctx context.Context, to netip.AddrPort) (*stream, error) {
	for wait := synRepeat; ; wait *= 2 {
		there, back, arrives, err := p.handshake(to)
		if err != nil {
			return nil, err
		}
		if !arrives {
			if err := sleep(ctx, wait); err != nil {
				return nil, err
			}
			continue
		}
		if err := sleep(ctx, there); err != nil {
			return nil, err
		}
		s, err := p.connect(to, there+back)
		if errors.Is(err, errMovedAway) {
			continue
		}
		if late := sleep(ctx, back); late != nil {
			if s != nil {
				_ = s.Close()
			}
			return nil, late
		}
		return s, err
	}
}

// handshake draws what becomes of the packets that make a stream.
func (p *Process) handshake(to netip.AddrPort) (there, back time.Duration, arrives bool, err error) {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	if p.killed {
		return 0, 0, false, net.ErrClosed
	}
	p.n.counts.Dials++
	out, in := p.n.path(p.host.ip, to.Addr()), p.n.path(to.Addr(), p.host.ip)
	there, lostOut := out.delay(&out.segments)
	back, lostIn := in.delay(&in.segments)
	admitted := p.n.host(to.Addr()).admits(p.host.ip, to.Port(), false)
	arrives = admitted && !lostOut && !lostIn && !out.now.Cut && !in.now.Cut
	return there, back, arrives, nil
}

// errMovedAway means that the host left its address while the first packet of a dial was on its way.
var errMovedAway = errors.New("simnet: the host has moved away")

// connect makes the stream, if somebody listens.
func (p *Process) connect(to netip.AddrPort, roundTrip time.Duration) (*stream, error) {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	if p.killed {
		return nil, net.ErrClosed
	}
	h := p.n.host(to.Addr())
	if h.vacant {
		return nil, errMovedAway
	}
	l := h.listens[to.Port()]
	if l == nil || !h.answersAt(l.at.Addr()) || len(l.queue) >= backlog {
		p.n.counts.Refused++
		return nil, os.NewSyscallError("connect", syscall.ECONNREFUSED)
	}
	from := netip.AddrPortFrom(p.host.ip, p.host.freePort())
	near, far := newStream(p, from, to), newStream(l.p, to, from)
	near.peer, far.peer = far, near
	near.dialed = true
	near.measure(roundTrip)
	far.measure(roundTrip)
	p.n.streams = append(p.n.streams, near)
	l.queue = append(l.queue, far)
	l.came.Signal()
	return near, nil
}

func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
