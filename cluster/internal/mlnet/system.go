package mlnet

import (
	"context"
	"net"
	"net/netip"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

type system struct{ binding underlay.Binding }

// System returns the operating system's network, as seen by a node with the given binding.
func System(b underlay.Binding) underlay.Network { return system{b} }

func (system) Listen(addr string) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // MPTCP sockets lack the options that package sp sets on its connections
	return lc.Listen(context.Background(), "tcp", addr)
}

func (s system) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	return tcp.Dial(ctx, net.Dialer{}, s.binding, "tcp", addr)
}

func (system) ListenPacket(addr netip.AddrPort) (underlay.PacketConn, error) {
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return nil, err
	}
	_ = udp.SetReadBuffer(udpReceiveBuffer) // a smaller buffer only reduces performance
	return udp, nil
}

// DialFrom binds the socket even if local is zero, because the kernel may share an unbound socket's source port with
// other connections.
func (s system) DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error) {
	if !local.IsValid() {
		local = netip.AddrPortFrom(s.binding.Source(to.Addr()), 0)
	}
	dialer := net.Dialer{
		LocalAddr: net.TCPAddrFromAddrPort(local),
		Control:   func(_, _ string, c syscall.RawConn) error { return c.Control(shareLocalPort) },
	}
	return tcp.Dial(ctx, dialer, s.binding, "tcp", to.String())
}

func (system) Networks() []netip.Prefix { return tcp.Networks() }
