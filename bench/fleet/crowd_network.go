package main

import (
	"context"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// leafNetwork is the network of one lightweight leaf. It dials real TCP connections from the leaf's own address. Its
// listeners are stubs that need no file descriptors, since the firewall lets nothing in anyway.
type leafNetwork struct {
	addr      netip.Addr
	turns     <-chan struct{} // see dialTurns
	listeners atomic.Int32
}

// dialTurns returns a channel that yields one value each time the process has worked through its run queue. The leaves
// share a CPU, unlike real devices. If thousands began their handshakes together, none would finish in time, and their
// retries would keep it so.
func dialTurns() <-chan struct{} {
	turns := make(chan struct{})
	go func() {
		for {
			turns <- struct{}{}
			runtime.Gosched()
		}
	}()
	return turns
}

var _ underlay.Network = (*leafNetwork)(nil)

func (n *leafNetwork) DialContext(ctx context.Context, address string) (net.Conn, error) {
	select {
	case <-n.turns:
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: n.addr.AsSlice()}}
	return dialer.DialContext(ctx, "tcp", address)
}

func (n *leafNetwork) Listen(address string) (net.Listener, error) {
	const firstFreePort = 40000
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), uint16(firstFreePort+n.listeners.Add(1)))
	}
	return newSilentPort(at), nil
}

func (n *leafNetwork) ListenPacket(address netip.AddrPort) (underlay.PacketConn, error) {
	return newSilentPort(address), nil
}

// silentPort is a TCP or UDP port at which nothing arrives. It drops outgoing packets, of which a leaf sends none.
type silentPort struct {
	addr   netip.AddrPort
	once   sync.Once
	closed chan struct{}
}

func newSilentPort(addr netip.AddrPort) *silentPort {
	return &silentPort{addr: addr, closed: make(chan struct{})}
}

func (p *silentPort) Addr() net.Addr { return net.TCPAddrFromAddrPort(p.addr) }

func (p *silentPort) Accept() (net.Conn, error) {
	<-p.closed
	return nil, net.ErrClosed
}

func (p *silentPort) ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error) {
	<-p.closed
	return 0, netip.AddrPort{}, net.ErrClosed
}

func (p *silentPort) WriteToUDPAddrPort(b []byte, _ netip.AddrPort) (int, error) { return len(b), nil }

func (p *silentPort) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}
